// Section "Audit": recent changes and refusals.

import { answer, column, fill, h, table } from './dom.js';
import { seen } from './live.js';
import { stamp } from './words.js';

// The API derives an action from the name of a command. These are the words of the manual for it.
const WORDS = new Map(Object.entries({
  Aclbootstrap: 'Bootstrap ACLs',
  'Bootstrap acl': 'Bootstrap ACLs',
  Aclinitialize: 'Initialize ACLs',
  'Set aclmode': 'Set ACL mode',
  'Change aclmode': 'Set ACL mode',
  Initialize: 'Initialize CA',
  'Set host': 'Set host or join token',
  'Prune roots': 'Remove old roots',
  'Raise level': 'Raise cluster level',
  Reseal: 'Seal with the new cluster secret',
  'Restore commit': 'Restore snapshot',
}));
// Their details are the names of stored fields, which tell a reader nothing.
const FIELDS = /^(Acl\w+|Set aclmode|(?:Set|Delete) (?:token|policy|host|auth method|binding rule)): (?!outcome unknown).*/;

const inWords = (action) => action.replace(FIELDS, '$1').replace(/^[^:,]+/, (name) => WORDS.get(name) ?? name);

export function drawAudit() {
  const { Server: server, Entries: entries } = seen.audit.data;
  const refused = entries.filter(({ Allowed }) => !Allowed).length;
  if (!entries.length) {
    fill('audit', answer('No entries'), h('p', { class: 'soft' }, `No change and no refusal since ${server} started.`));
    return;
  }
  fill('audit', answer(refused ? `${refused} refused` : 'None refused', `of the last ${entries.length} on ${server}`),
    table('Recent entries', ['Action', 'Caller', 'Outcome', column('Time', 'n')], entries.map(row)));
}

function refusal(permission) {
  const [, method] = permission.match(/^login on (.*)/s) ?? [];
  if (method === undefined) return `refused, needs ${permission}`;
  return method === 'a host' ? 'refused: unknown host or invalid proof' : `refused: invalid JWT for ${method}`;
}

function row(entry) {
  return h('tr', null,
    h('th', { scope: 'row' }, inWords(entry.Action)),
    h('td', null, entry.Token || 'automatic', ' ', h('span', { class: 'soft' }, entry.Source)),
    h('td', { class: !entry.Allowed && 'warn' }, entry.Allowed ? 'done' : refusal(entry.Permission)),
    h('td', { class: 'n' }, stamp(Date.parse(entry.At))));
}
