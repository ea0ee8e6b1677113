// Section "Hosts": the machines that have joined, with their reports. Hosts that need a look come first.

import { hasToken, serverTime } from './api.js';
import { $, answer, column, fill, h, settled, table } from './dom.js';
import { explained, lastContact } from './holders.js';
import { load, seen, setPath } from './live.js';
import { HOUR, count, plural } from './words.js';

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
  const columns = ['Host', 'Services and their reports', column('Last contact', 'n')];
  const more = found.Matched - found.Hosts.length;
  fill('hosts',
    answer(count(found.Joined), found.Failing > 0 && h('span', { class: 'bad' }, `${count(found.Failing)} failing`),
      found.Silent > 0 && `${count(found.Silent)} silent`,
      found.Shared > 0 && `${count(found.Shared)} with a copied key`, found.JoinTokens > 0 && plural(found.JoinTokens, 'open join string')),
    found.Matched
      ? [table('Hosts', columns, found.Hosts.map(row)), more > 0 && h('p', { class: 'soft note' }, `Search to find the other ${count(more)}.`)]
      : h('p', { class: 'soft' }, `No host matches “${search}”.`));
}

function row(host) {
  const { ID, Name, Description, LastContact, LastProofTime, Principal, Machines = [] } = host;
  const [latest] = Machines, isShared = Machines.length > 1, contact = LastContact ?? LastProofTime;
  const facts = [!isShared && latest?.Address, latest?.Release && `release ${latest.Release}`,
    latest?.Label && latest.Label !== Name && `calls itself ${latest.Label}`, Principal && 'joined with a JWT'];
  return h('tr', null,
    h('th', { scope: 'row', title: ID }, Name || Description || ID.split('-')[0], h('small', null, facts.filter(Boolean).join(', '))),
    h('td', null, isShared && h('p', { class: 'warn' }, `One key is used on ${Machines.map(({ Address }) => Address).join(', ')}.`),
      reports(host)),
    h('td', { class: serverTime() - Date.parse(contact) > HOUR ? 'n warn' : 'n' }, lastContact(contact),
      !LastContact && contact && h('small', null, 'its last login'))); // a server of release 0.3.0 knows no more
}

/** One line for each service. A service without a problem counts as confirmed only if its host has said so. */
function reports({ Services, Problems = [], Confirmed = [], Written = [] }) {
  const reported = new Set([...Problems.map(({ Service }) => Service), ...Confirmed, ...Written]);
  const fine = [
    ...Confirmed.map((name) => [name, 'confirmed']),
    ...Written.map((name) => [name, 'files written']),
    ...Services.filter((name) => !reported.has(name)).map((name) => [name, h('span', { class: 'soft' }, 'no report')]),
  ];
  const problems = Problems.toSorted((a, b) => b.IsFailing - a.IsFailing).map((each) => [each.Service, problem(each)]);
  const shown = [...problems.slice(0, PROBLEMS_MAX), ...fine.slice(0, FINE_MAX)], more = problems.length + fine.length - shown.length;
  return [h('ul', { class: 'reports' }, shown.map(([name, state]) => h('li', null, h('span', null, name), ' ', h('div', null, state)))),
    more > 0 && h('small', null, `and ${plural(more, 'more service')}`)];
}

function problem(holder) {
  if (holder.IsFailing) return explained(holder, 'failing');
  return holder.Reason === 'Moving' ? `behind: ${holder.Problem}` : explained(holder, 'behind');
}
