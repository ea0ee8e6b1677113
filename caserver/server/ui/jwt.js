// Section "JWT-SVIDs": the settings of their issuer, and its keys.

import { $, answer, column, fill, h, table } from './dom.js';
import { toneOfCode } from './findings.js';
import { seen } from './live.js';
import { duration, goDuration, relative, sentence, stamp, withCode } from './words.js';

const KEYS_MAX = 5;
const ROLES = { signs: 'signs new JWT-SVIDs', next: 'published, signs next', retired: 'only verifies' };

export function drawJWT() {
  const issuer = seen.jwt?.data;
  $('jwt').hidden = !issuer?.Enabled;
  if (!issuer?.Enabled) return;
  const settings = [
    ['Issuer URL', issuer.URL || 'none, so OIDC discovery is off'],
    ['Algorithm', issuer.Algorithm],
    ['New key', `every ${duration(goDuration(issuer.RotationPeriod))}`
      + (issuer.NextRotationAt ? `, next ${relative(Date.parse(issuer.NextRotationAt))}` : '')],
  ];
  const more = issuer.Keys.length - KEYS_MAX;
  fill('jwt', answer(duration(goDuration(issuer.TTL)), 'lifetime of a JWT-SVID'), [
    h('dl', null, settings.map(([name, value]) => h('div', null, h('dt', null, name), h('dd', null, value)))),
    table('Keys of JWT-SVIDs', ['Key', 'Use', column('Since', 'n')], issuer.Keys.slice(0, KEYS_MAX).map(row)),
    more > 0 && h('p', { class: 'soft note' }, `Further keys that only verify: ${more}.`),
    issuer.Warnings.map((text) => h('p', { class: `note ${toneOfCode('JWTIssuerLost')}` }, withCode(sentence(text)))),
  ]);
}

function row({ ID, Role, Since }) {
  return h('tr', null,
    h('th', { scope: 'row', class: 'mono', title: ID }, ID.slice(0, 16)),
    h('td', null, ROLES[Role] ?? Role),
    h('td', { class: 'n' }, stamp(Date.parse(Since))));
}
