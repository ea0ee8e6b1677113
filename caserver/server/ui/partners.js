// Section "Partners": other trust domains, and whether each side has the present roots of the other side.

import { serverTime } from './api.js';
import { $, answer, column, fill, h, table } from './dom.js';
import { toneOfCode } from './findings.js';
import { lastContact } from './holders.js';
import { seen } from './live.js';
import { count, date, plural, some } from './words.js';

const SHOWN = 15;
const STALE = 'PartnerBundleStale';
const BEHIND = 'PartnerBehind';
const KINDS = { caserver: 'caserver', file: 'bundle from a file' }; // the other profiles are endpoints
const LIST = 'caserver partners', EXPORT = 'caserver partners export';

const all = () => seen.partners?.data?.Partners ?? [];
const hasExpired = ({ ExpiresAt }) => Date.parse(ExpiresAt) <= serverTime();
const hasProblem = (partner) => Boolean(partner.Error || partner.Behind.length || hasExpired(partner));
const names = (partners) => some(partners.map(({ TrustDomain }) => TrustDomain), partners.length);

export function drawPartners() {
  const partners = all().toSorted((a, b) => hasProblem(b) - hasProblem(a)), outdated = partners.filter(hasProblem).length;
  $('partners').hidden = !partners.length;
  if (!partners.length) return;
  const columns = ['Trust domain', 'State', column('Our services', 'far'), column('Last good fetch', 'n')];
  fill('partners',
    answer(count(partners.length), outdated > 0 && h('span', { class: toneOfCode(STALE, BEHIND) }, `${count(outdated)} not up to date`)),
    [table('Partners', columns, partners.slice(0, SHOWN).map(row)), partners.length > SHOWN
      && h('p', { class: 'soft note' }, h('code', null, LIST), ` shows the other ${count(partners.length - SHOWN)}.`)]);
}

function row(partner) {
  const { TrustDomain, Profile, Roots, Services, ExpiresAt, FetchedAt, Error: error } = partner;
  const end = ExpiresAt && `${hasExpired(partner) ? 'expired' : 'valid until'} ${date(Date.parse(ExpiresAt))}`;
  return h('tr', null,
    h('th', { scope: 'row' }, TrustDomain, h('small', null, KINDS[Profile] ?? 'SPIFFE bundle endpoint')),
    h('td', null, state(partner), error && h('p', { class: toneOfCode(STALE) }, 'the last fetch failed', h('small', null, error)),
      h('small', { class: hasExpired(partner) && toneOfCode(STALE) }, `We trust ${plural(Roots.length, 'root')} of this partner`, end && `, ${end}`)),
    h('td', { class: 'far' }, some(Services, Services.length) || 'none'),
    h('td', { class: 'n' }, Profile === 'file' ? 'not fetched' : FetchedAt ? lastContact(FetchedAt) : 'unknown'));
}

function state({ TrustsUs, Behind }) {
  if (Behind.length) return h('span', { class: toneOfCode(BEHIND) }, `behind: it ${Behind.join(' and ')}`);
  if (TrustsUs === null) return 'cannot confirm our roots';
  return TrustsUs ? 'has confirmed our roots' : 'has not added us as a partner';
}

/** A sentence about the first partner with a problem; empty if there is none. */
export function partnerProblem() {
  const partner = all().find(hasProblem);
  if (!partner) return '';
  if (partner.Behind.length) return `Partner ${partner.TrustDomain} ${partner.Behind.join(' and ')}.`;
  return partner.Error ? `The last fetch from partner ${partner.TrustDomain} failed.` : `The roots of partner ${partner.TrustDomain} have expired.`;
}

/** Which partners have the new root; null without partners. */
export function partnersInRotation() {
  const others = all().filter(({ TrustsUs }) => TrustsUs === null), trusting = all().filter(({ TrustsUs }) => TrustsUs);
  const groups = [
    ['Partners with the new root', trusting.filter(({ Behind }) => !Behind.length)],
    ['Partners that are behind', trusting.filter(({ Behind }) => Behind.length)],
    ['Partners that cannot confirm the new root', others],
  ].filter(([, partners]) => partners.length);
  if (!groups.length) return null;
  return [groups.map(([title, partners]) => h('p', null, `${title}: ${names(partners)}.`)), others.some(({ Profile }) => Profile === 'file')
    && h('p', { class: 'soft' }, 'A partner that has our roots in a file needs the output of ', h('code', null, EXPORT), '.')];
}
