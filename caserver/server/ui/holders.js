// Holders that fail or would break, in the words of the servers. The head and two sections show them.

import { serverTime } from './api.js';
import { column, h, table } from './dom.js';
import { DAY, advice, relative, sentence } from './words.js';

/** A holder that breaks within a day is as bad as one that fails; the alerts draw the same line. */
export const toneOf = ({ IsFailing, IsAtRisk, BreaksAt }) =>
  (IsFailing || (IsAtRisk && Date.parse(BreaksAt) - serverTime() < DAY) ? 'bad' : IsAtRisk && 'warn');

/** What follows unless the holder moves; empty if nothing does. */
export function riskOf({ Risk, BreaksAt }) {
  const at = Date.parse(BreaksAt);
  return Risk && sentence(`${Risk} (${at > serverTime() ? `breaks ${relative(at)}` : 'broken now'})`);
}

/** Cause, consequence and remedy. */
export const explained = (holder, subject = '') => [
  h('span', { class: toneOf(holder) }, subject ? `${subject}: ${holder.Problem}.` : sentence(holder.Problem)),
  h('small', null, [riskOf(holder), advice(holder.Remedy)].filter(Boolean).join(' ')),
];

export const lastContact = (time) => (time ? relative(Math.min(Date.parse(time), serverTime() - 1)) : 'never');

export function problemTable(holders) {
  return table('Holders with a problem', ['Holder', 'Problem', column('Last contact', 'n far')], holders.map((holder) =>
    h('tr', null,
      h('th', { scope: 'row' }, holder.Service, h('small', null, `on ${holder.Holder}`)),
      h('td', null, explained(holder)),
      h('td', { class: 'n far' }, lastContact(holder.LastContact)))));
}
