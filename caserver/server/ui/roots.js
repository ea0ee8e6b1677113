// Section "Roots": the trust bundle, and the certificates that are sent with leaves.

import { serverTime } from './api.js';
import { certificate } from './certificate.js';
import { answer, column, fill, h, table } from './dom.js';
import { toneOfCode } from './findings.js';
import { seen } from './live.js';
import { seal } from './seal.js';
import { date, duration, relative, stamp } from './words.js';

export function drawRoots() {
  const roots = seen.roots.data.Roots.map((root) => ({ ...root, ...certificate(root.RootCert) }));
  roots.sort((a, b) => b.Active - a.Active);
  const active = roots.find(({ Active }) => Active);
  fill('roots',
    active && answer(duration(active.notAfter - serverTime()), 'left of the active root'),
    table('Roots and their chains', ['Certificate', 'Issuer', 'Use', column('Expires', 'n')],
      roots.map((root) => [rootRow(root, roots), chainRows(root, roots)])));
}

function rootRow(root, roots) {
  const status = seen.status?.data?.Roots?.find(({ ID }) => ID === root.ID);
  return h('tr', null,
    h('th', { scope: 'row', title: root.subject }, seal(root), shortName(root.subject), h('small', { class: 'mono' }, root.ID)),
    h('td', null, root.issuer === root.subject ? 'self-signed' : issuer(root, roots)),
    h('td', null, root.Active ? 'active' : 'trusted', status?.DistrustedAt && h('b', { class: toneOfCode('RootDistrusted', 'RevocationUnfinished') }, ', but compromised'),
      !root.Active && status?.RemovedAt && h('small', null, 'until ', date(Date.parse(status.RemovedAt)))),
    expiry(root.notAfter));
}

/** The root's own intermediates come first. The cross-signed certificates follow; each leads one root further back. */
function chainRows(root, roots) {
  const chain = (root.IntermediateCerts ?? []).map(certificate);
  const first = chain.findIndex((cert) => roots.some(({ key }) => key === cert.key));
  return chain.map((cert, i) => chainRow(root, cert, roots, first >= 0 && i >= first));
}

function chainRow(root, cert, roots, isCrossSigned) {
  return h('tr', { class: 'chain' },
    h('th', { scope: 'row', title: cert.subject }, isCrossSigned ? 'cross-signed certificate' : 'intermediate certificate'),
    h('td', null, issuer(cert, isCrossSigned ? roots.filter(({ key }) => key !== root.key && key !== cert.key) : [root, ...roots])),
    h('td', null, root.Active ? 'sent with leaves' : 'sent with old leaves'),
    expiry(cert.notAfter));
}

/** Show who issued a certificate. Roots can have the same name; then the first one counts. */
function issuer(cert, roots) {
  const root = roots.find(({ subject }) => subject === cert.issuer);
  return root ? [seal(root), root.Active ? 'active root' : 'old root'] : shortName(cert.issuer);
}

const expiry = (time) => h('td', { class: 'n' }, stamp(time), h('small', null, relative(time)));

/** Names of generated roots end with a part of the cluster ID, which is the same for all. */
const shortName = (subject) => subject.replace(/^(pri-\w+)\..*/, '$1');
