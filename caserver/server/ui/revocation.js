// Section "Revocation": its three steps, its timers, and the holders that block it.
//
// Below cluster level 5, only the command knows the step and the timers. The blockers then come from the list of holders.

import { $, answer, fill, h } from './dom.js';
import { problemTable } from './holders.js';
import { hasRevocationRoute, isRevoking, seen } from './live.js';
import { partnersInRotation } from './partners.js';
import { SECOND, command, count, duration, plural, sentence, withCode } from './words.js';

const CONTINUE = 'caserver revoke -continue';
const LISTED = 10; // blockers
const STEPS = [
  ['rotate', 'New root', 'Holders get new leaves.'],
  ['shorten', 'Shorter chains', 'Holders take the old root out of their chains.'],
  ['withdraw', 'Withdrawal', 'Holders drop the old root, and refuse the stolen leaves.'],
];

/** The unfinished revocation, as far as the servers tell it; null if there is none. */
export function revocation() {
  if (!isRevoking()) return null;
  const report = hasRevocationRoute() && seen.revocation?.data;
  if (report?.Blockers && report.RootIDs.length) return report;
  const { Blockers, Holders = [], Unknown } = (!hasRevocationRoute() && seen.holders?.data) || {};
  const stuck = Holders.filter(({ Reason }) => Reason !== 'Moving');
  return {
    Finishes: hasRevocationRoute() === false ? false : undefined, Stolen: [], Waits: [], Undelivered: [],
    Blockers: { Total: stuck.length, Named: stuck, Unknown, ...Blockers, Skippable: 0 },
  };
}

/** Whether this section explains a holder, so that the others need not. */
export const isBlocker = (holder) => revocation()?.Blockers.Named.slice(0, LISTED)
  .some(({ Service, Holder }) => Service === holder.Service && Holder === holder.Holder);

/** Return [title, what happens next, commands] for the headline. */
export function nextStep({ Finishes, OnHold, Fault, Blockers, Undelivered }) {
  if (OnHold) return ['The revocation is on hold', 'To let the revocation go on, run:', [CONTINUE]];
  if (Finishes === undefined) return ['A revocation is unfinished', ''];
  if (!Finishes) return ['Finish the revocation', 'The revocation goes on only while its command runs. If that has ended, run:', [CONTINUE]];
  if (Fault) return ['A step of the revocation fails', `${sentence(Fault)} The leader tries again by itself.`];
  if (Blockers.Total || Blockers.Unknown || Undelivered.length) {
    return ['The revocation is blocked', 'The leader goes on by itself as soon as nothing below blocks it.'];
  }
  return ['Revocation in progress', 'The leader finishes the revocation by itself.'];
}

export function drawRevocation() {
  const found = revocation();
  $('revocation').hidden = !found;
  if (!found) return;
  const { Blockers: blockers, Skipped: skipped } = found;
  const current = STEPS.findIndex(([step]) => step === found.Step);
  const partners = partnersInRotation();
  fill('revocation',
    answer(current < 0 ? 'Unfinished' : `Step ${current + 1} of ${STEPS.length}`,
      blockers.Total > 0 && h('span', { class: 'bad' }, plural(blockers.Total, 'holder blocks', 'holders block')),
      found.Moving > 0 && `${count(found.Moving)} updating`, skipped?.Total > 0 && `${count(skipped.Total)} skipped`),
    [steps(current, found.OnHold),
      found.Waits.map(({ Seconds, Text }) => h('p', null, `Waiting up to ${duration(Seconds * SECOND)}: ${Text}.`)),
      blocking(blockers), found.PodAdvice?.length > 0 && h('pre', { class: 'mono' }, found.PodAdvice.join('\n')),
      partners && h('div', null, partners), waysPast(found)]);
}

function steps(current, isOnHold) {
  const state = (i) => (i < current ? ': done' : i === current && (isOnHold ? ': on hold' : ': now'));
  return h('ol', { class: 'stages' }, STEPS.map(([, name, meaning], i) =>
    h('li', { class: i < current && 'done', 'aria-current': i === current && 'step' },
      `${i + 1}. ${name}`, state(i), h('small', null, meaning))));
}

function blocking({ Total, Vanished = 0, Named, Unknown, Unsure }) {
  const listed = Named.slice(0, LISTED);
  const more = Total - Vanished - listed.length;
  return [
    listed.length > 0 && problemTable(listed, 'Holders that block'),
    more > 0 && h('p', null, withCode(`And ${count(more)} more; \`caserver holders\` lists them.`)),
    Vanished > 0 && h('p', null, h('span', { class: 'warn' }, `${plural(Vanished, 'holder is', 'holders are')} on vanished machines. `),
      withCode('If none of them still runs: `caserver holders dismiss -vanished`')),
    Unknown && h('p', { class: 'warn' }, `It is unknown who else needs the old root: ${Unknown}.`),
    Unsure > 0 && h('p', { class: 'soft' }, `${plural(Unsure, 'holder')} may still reconnect, or turn out to be offline.`),
  ];
}

/** The narrowest flag for each kind of blocker, with its cost. */
function waysPast({ Blockers: { Total, Skippable, Unknown }, Undelivered }) {
  const way = (text, flags) => h('p', null, text, command(`${CONTINUE} ${flags}`));
  return [
    Undelivered.length > 0 && way('When these partners have the new file, run:', Undelivered.map((name) => `-delivered=${name}`).join(' ')),
    Skippable > 0 && way('An offline holder catches up when it returns; until then, its program may accept the stolen leaves. '
      + `To go on without ${plural(Skippable, 'such holder')}, run:`, '-skip-away'),
    (Total > Skippable || Unknown) && way('Repair what you can, because a program that is cut off '
      + 'still accepts the stolen leaves, and may refuse honest peers. To cut off all that still block, run:', '-force'),
  ];
}
