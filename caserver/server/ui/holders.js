// Holders that fail or would break, in the words of the servers. Three sections show them.

import { serverTime } from './api.js';
import { column, h, table } from './dom.js';
import { toneOfCode, toneOfSubject } from './findings.js';
import { relative, sentence, stamp, withCode } from './words.js';

/** The findings name only the first holders, and count the others that fail. */
export const toneOf = ({ Service, Holder, IsFailing }) =>
  (IsFailing ? toneOfCode('HolderFails') : toneOfSubject('holders', `${Service} on ${Holder}`));

/** What follows unless the holder moves; empty if nothing does. */
export function riskOf({ Risk, BreaksAt }) {
  const at = Date.parse(BreaksAt);
  return Risk && sentence(`${Risk} (${at > serverTime() ? `breaks ${relative(at)}` : 'broken now'})`);
}

/** Return a function that gives cause, consequence and remedy of a holder. It prints each remedy only once. */
export function explainer() {
  const given = new Set();
  return (holder, subject = '') => {
    const { Remedy = '', Command = '' } = holder; // the command ends the remedy, and may name the holder
    const shared = Remedy.slice(0, Remedy.length - Command.length);
    const words = shared && !given.has(shared) && (Command ? sentence(shared).slice(0, -1) : sentence(shared));
    const remedy = [words, Command && !given.has(Command) && `\`${Command}\``].filter(Boolean).join('');
    given.add(shared).add(Command);
    return [h('span', { class: toneOf(holder) }, subject ? `${subject}: ${holder.Problem}.` : sentence(holder.Problem)),
      h('small', null, withCode([riskOf(holder), remedy].filter(Boolean).join(' ')))];
  };
}

export const lastContact = (time) => (time ? relative(Math.min(Date.parse(time), serverTime() - 1)) : 'never');

const TONES = { failing: 'bad', offline: 'warn' };

/** The state of a holder or host in one word. For one that is offline, its last contact follows. */
export const state = (word, contact) => [h('span', { class: TONES[word] }, word),
  word === 'offline' && contact && h('small', null, 'last known contact ', stamp(Date.parse(contact)))];

/** The table of `caserver holders`. */
export function problemTable(holders, label = 'Holders with a problem') {
  const explained = explainer();
  return table(label, ['Holder', 'State', column('Checked', 'far'), 'Cause'], holders.map((holder) =>
    h('tr', null,
      h('th', { scope: 'row' }, holder.Service, h('small', null, `on ${holder.Holder}`), h('small', null, `ID ${holder.ID}`)),
      h('td', null, state(holder.State, holder.LastContact)),
      h('td', { class: 'far' }, holder.IsChecked ? 'yes' : 'no'),
      h('td', null, explained(holder)))));
}
