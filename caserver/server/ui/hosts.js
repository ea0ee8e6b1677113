// Section "Hosts": the machines that have joined, with their reports. Hosts that need a look come first.

import { hasToken } from './api.js';
import { $, answer, column, fill, h, settled, table } from './dom.js';
import { toneOfCode } from './findings.js';
import { explainer, state, toneOf } from './holders.js';
import { isRevoking, load, seen, setPath } from './live.js';
import { isBlocker } from './revocation.js';
import { count, plural, withCode } from './words.js';

const FINE_MAX = 4, PROBLEMS_MAX = 4; // services in the row of a host
const REFUSED = 403;

let search = '';

// Only a token can have the permission. One that lacks it must not fill the audit trail with refusals.
setPath('hosts', () => hasToken() && seen.hosts?.status !== REFUSED
  && `/v1/acl/hosts/status?${new URLSearchParams({ search, stale: true })}`);

export function startHosts() {
  $('host-search').oninput = settled(() => {
    search = $('host-search').value.trim();
    load('hosts');
  }, 150);
}

export function drawHosts() {
  const found = seen.hosts?.data, isRefused = seen.hosts?.status === REFUSED;
  $('hosts').hidden = !found?.Joined && !isRefused;
  $('host-tools').hidden = isRefused;
  if (isRefused) fill('hosts', null, h('p', { class: 'soft' }, 'To see the hosts, your token needs the permission acl:read.'));
  if (!found?.Joined) return;
  const columns = ['Host', 'Services', column('State', 'n')];
  const listed = found.Hosts.filter((host) => search || !isOnlyCounted(host));
  const more = found.Matched - listed.length;
  const explained = explainer();
  const counted = (number, words, tone) => number > 0 && h('span', { class: tone }, `${count(number)} ${words}`);
  fill('hosts',
    answer(count(found.Joined), counted(found.Failing, 'failing', toneOfCode('HolderFails')),
      counted(found.Away + found.Vanished + found.Gone + found.RunOnce, 'offline', found.Away > 0 && toneOfCode('HostsAway')),
      found.Unknown !== 0 && counted(found.Silent, 'without a login for an hour'),
      counted(found.Shared, 'with a copied key'), found.JoinTokens > 0 && plural(found.JoinTokens, 'open join string')),
    [listed.length > 0 && table('Hosts', columns, listed.map((host) => row(host, explained))),
      !search && found.Vanished > 0 && h('p', { class: 'note' }, `${plural(found.Vanished, 'ephemeral machine has', 'ephemeral machines have')} vanished. `,
        !isRevoking() && withCode('If none of them still runs: `caserver holders dismiss -vanished`')),
      more > 0 && h('p', { class: 'soft note' }, `Search to find the other ${count(more)}.`),
      !found.Matched && h('p', { class: 'soft' }, `No host matches “${search}”.`)]);
}

/** An ephemeral machine without contact ends by itself. */
const isOnlyCounted = ({ Ephemeral, Presence, Problems = [], Machines = [] }) =>
  Ephemeral && ['away', 'gone'].includes(Presence) && Machines.length <= 1 && !Problems.some(({ IsFailing }) => IsFailing);

function row(host, explained) {
  const { ID, Name, Description, Principal, Machines = [] } = host;
  const [latest] = Machines, isShared = Machines.length > 1;
  const facts = [!isShared && latest?.Address, latest?.Release && `release ${latest.Release}`,
    latest?.Label && latest.Label !== Name && `calls itself ${latest.Label}`, Principal && 'joined with a JWT'];
  return h('tr', null,
    h('th', { scope: 'row', title: ID }, Name || Description || ID.split('-')[0], h('small', null, facts.filter(Boolean).join(', '))),
    h('td', null, isShared && h('p', { class: toneOfCode('HostKeyShared') }, `One key is used on ${Machines.map(({ Address }) => Address).join(', ')}.`),
      reports(host, explained)),
    h('td', { class: 'n' }, state(stateOf(host), host.AwaySince)));
}

/** A host is as far as the most urgent one of its services. */
function stateOf({ Presence, Problems = [], LacksLeaf }) {
  const states = [...Problems.map(({ State }) => State), Presence !== 'connected' && 'offline',
    LacksLeaf && 'updating'];
  return ['failing', 'offline', 'updating'].find((word) => states.includes(word)) ?? 'current';
}

/** One line for each service. A service without a problem counts as current only if its host has said so. */
function reports({ Services, Problems = [], Confirmed = [], Written = [], Unverified = [], Presence }, explained) {
  const reported = new Set([...Problems.map(({ Service }) => Service), ...Confirmed, ...Written]);
  const fine = [
    ...[...Confirmed, ...Written].map((name) => [name, Presence === 'connected' ? current(!Unverified.includes(name)) : 'offline']),
    ...Services.filter((name) => !reported.has(name)).map((name) => [name, h('span', { class: 'soft' }, 'no report')]),
  ];
  const problems = Problems.toSorted((a, b) => b.IsFailing - a.IsFailing).map((each) => [each.Service, problem(each, explained)]);
  const shown = [...problems.slice(0, PROBLEMS_MAX), ...fine.slice(0, FINE_MAX)], more = problems.length + fine.length - shown.length;
  return [h('ul', { class: 'reports' }, shown.map(([name, text]) => h('li', null, h('span', null, name), ' ', h('div', null, text)))),
    more > 0 && h('small', null, `and ${plural(more, 'more service')}`)];
}

const current = (isChecked) => `current, ${isChecked ? 'checked' : 'not checked'}`;

function problem(holder, explained) {
  if (isBlocker(holder)) return h('span', { class: toneOf(holder) }, 'blocks the revocation');
  return holder.Reason === 'Moving' ? holder.State : explained(holder, holder.State);
}
