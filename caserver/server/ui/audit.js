// Section "Audit": who has changed what. Refusals and automatic steps are folded, so that they hide no change by a person.

import { answer, column, fill, fold, h, table } from './dom.js';
import { withKind } from './former.js';
import { seen } from './live.js';
import { date, plural, stamp } from './words.js';

const SHOWN = 8; // changes
const UUID = /^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$/;

// Below cluster level 4, or without the permission for its names, an entry has no summary, only the name of a stored command.
// These are the words of the manual for that name.
const WORDS = new Map(Object.entries({
  Aclbootstrap: 'Bootstrap ACLs',
  'Bootstrap acl': 'Bootstrap ACLs',
  Aclinitialize: 'Initialize ACLs',
  'Set aclmode': 'Set ACL mode',
  'Change aclmode': 'Set ACL mode',
  'Begin revocation': 'Revoke',
  'Drop links': 'Shorten the chains',
  'Set jwtsettings': 'Set up JWT-SVIDs',
  'Add jwtkeys': 'Add keys of JWT-SVIDs',
  Initialize: 'Initialize CA',
  'Set host': 'Set host or join token',
  'Prune roots': 'Remove old roots',
  'Raise level': 'Raise cluster level',
  Reseal: 'Seal with the new cluster secret',
  'Restore commit': 'Restore snapshot',
}));
// Their details are the names of stored fields, which tell a reader nothing.
const FIELDS = /^(Acl\w+|Set aclmode|Set jwtsettings|(?:Add|Set|Delete) (?:partner|token|policy|host|auth method|binding rule)): (?!outcome unknown).*/;

const inWords = (action) => action.replace(FIELDS, '$1').replace(/^[^:,]+/, (name) => WORDS.get(name) ?? name);

const isAutomatic = ({ Token, Source }) => !(Token || Source); // also the steps of a revocation

export function drawAudit() {
  const { Server: server, Entries: entries } = seen.audit.data;
  const refused = entries.filter(({ Allowed }) => !Allowed), done = entries.filter(({ Allowed }) => Allowed);
  const automatic = done.filter(isAutomatic), changes = done.filter((each) => !isAutomatic(each));
  const folded = (id, found, name) => found.length > 0 && fold(`audit-${id}`, plural(found.length, name), list(`${name}s`, found));
  fill('audit',
    answer(plural(changes.length, 'change'), refused.length ? `${refused.length} refused` : 'none refused', `recorded by the leader ${server}`),
    [changes.length ? list('Recent changes', changes.slice(0, SHOWN)) : h('p', { class: 'soft' }, `No person has made a recent change through the leader ${server}.`),
      folded('earlier', changes.slice(SHOWN), 'earlier change'), folded('refused', refused, 'refused request'),
      folded('automatic', automatic, 'automatic step')]);
}

/** Who has revoked what, as a sentence; empty if the leader does not remember it. */
export function latestRevocation() {
  const entry = seen.audit?.data?.Entries.map(withKind).find(({ Kind, Summary }) => Summary && Kind === 'Revocation');
  return entry ? `${caller(entry)} ${entry.Summary} (${date(Date.parse(entry.At))}).` : '';
}

const list = (label, entries) => table(label, ['Who did what', column('From', 'far'), column('Time', 'n')], entries.map(row));

function row(entry) {
  return h('tr', null,
    h('th', { scope: 'row' }, h('b', null, caller(entry)), deed(withKind(entry))),
    h('td', { class: 'far soft' }, entry.Source.replace(/:\d+$/, '')),
    h('td', { class: 'n' }, stamp(Date.parse(entry.At))));
}

function caller({ Token, Source, Allowed }) {
  if (!Token && !Source && Allowed) return 'caserver';
  if (!Token) return 'An unknown caller';
  if (Token === 'anonymous') return 'A caller without a token';
  return UUID.test(Token) ? `Token ${Token.slice(0, 8)}` : Token;
}

function deed({ Allowed, Action, Summary, Permission, Kind, AuthMethod }) {
  if (Allowed) return Summary ? ` ${Summary}` : `: ${inWords(Action)}`;
  const why = { HostLogin: 'unknown host or invalid proof', JWTLogin: `invalid JWT for ${AuthMethod}` }[Kind] ?? `needs ${Permission}`;
  return [' was refused: ', why, h('small', null, inWords(Action))];
}
