// Section "Hosts": the machines that have joined. Those that need a look come first.

import { hasToken, serverTime } from './api.js';
import { $, answer, column, fill, h, settled, table } from './dom.js';
import { explained, lastContact } from './holders.js';
import { load, seen, setPath } from './live.js';
import { HOUR, count, plural, some } from './words.js';

let search = '';

// Only a token can have the permission. One that lacks it must not fill the audit trail with refusals.
setPath('hosts', () => hasToken() && seen.hosts?.status !== 403
  && `/v1/acl/hosts/status?${new URLSearchParams({ search, stale: true })}`);

export function startHosts() {
  $('host-search').oninput = settled(() => {
    search = $('host-search').value.trim();
    load('hosts');
  }, 150);
}

export function drawHosts() {
  const found = seen.hosts?.data;
  $('hosts').hidden = !found?.Joined;
  if (!found?.Joined) return;
  const columns = ['Host', 'Address', 'Services', column('Release', 'far'), column('Last contact', 'n')];
  const more = found.Matched - found.Hosts.length;
  fill('hosts',
    answer(count(found.Joined), found.Failing > 0 && h('span', { class: 'bad' }, `${count(found.Failing)} failing`),
      found.Silent > 0 && `${count(found.Silent)} silent`,
      found.Shared > 0 && `${count(found.Shared)} with a copied key`, found.JoinTokens > 0 && plural(found.JoinTokens, 'open join token')),
    found.Matched
      ? [table('Hosts', columns, found.Hosts.map(row)), more > 0 && h('p', { class: 'soft' }, `Search to find the other ${count(more)}.`)]
      : h('p', { class: 'soft' }, `No host matches “${search}”.`));
}

function row({ ID, Name, Description, Services, LastContact, Machines = [], Problems = [] }) {
  const [latest] = Machines, isShared = Machines.length > 1, isSilent = serverTime() - Date.parse(LastContact) > HOUR;
  return [h('tr', null,
    h('th', { scope: 'row', title: ID }, Name || Description || ID.split('-')[0], ' ',
      latest?.Label && latest.Label !== Name && h('span', { class: 'soft far' }, `calls itself ${latest.Label}`)),
    h('td', { class: isShared && 'warn' }, isShared && 'one key on ', Machines.map(({ Address }) => Address).join(', ')),
    h('td', null, some(Services, Services.length)),
    h('td', { class: 'far' }, latest?.Release),
    h('td', { class: isSilent ? 'n warn' : 'n' }, lastContact(LastContact))),
  Problems.filter(({ IsFailing, Risk }) => IsFailing || Risk).map((holder) =>
    h('tr', { class: 'problem' }, h('td', { colspan: 4 }, explained(holder, holder.Service))))];
}
