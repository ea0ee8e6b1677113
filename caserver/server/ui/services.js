// Section "Services": live leaves by service, with search.

import { serverTime } from './api.js';
import { lifetime } from './charts.js';
import { $, answer, column, fill, h, patch, settled, table } from './dom.js';
import { toneOfCode } from './findings.js';
import { problemTable } from './holders.js';
import { load, seen, setPath } from './live.js';
import { isBlocker } from './revocation.js';
import { seal } from './seal.js';
import { count, plural, relative, some, stamp } from './words.js';

const PAGE = 15;
const NAMED = 3; // denied services

const query = { search: '', root: '', offset: 0 };

setPath('leaves', () => `/v1/connect/ca/leaves?${new URLSearchParams({ ...query, limit: PAGE, stale: true })}`);

function show(changes) {
  Object.assign(query, { offset: 0 }, changes);
  load('leaves');
}

export function startServices() {
  $('search').oninput = settled(() => show({ search: $('search').value.trim() }), 150);
  $('back').onclick = () => show({ offset: Math.max(0, query.offset - PAGE) });
  $('next').onclick = () => show({ offset: query.offset + PAGE });
  $('all-roots').onclick = () => show({ root: '' });
  $('old-root').onclick = () => show({ root: 'former' });
}

export function drawServices() {
  const found = seen.leaves.data, roots = seen.roots?.data?.Roots ?? [], status = seen.status?.data;
  drawTools(found, roots);
  const denied = status?.DeniedServices ?? [];
  fill('services',
    found.Total
      ? answer(count(found.Total), status && plural(status.Leaves, 'leaf', 'leaves'),
        found.Failing > 0 && h('span', { class: toneOfCode('HolderFails') }, plural(found.Failing, 'failing holder')),
        found.Truncated && 'the oldest leaves are not listed',
        denied.length > 0 && `${denied.length > NAMED ? count(denied.length) : denied.join(', ')} denied`)
      : answer('None yet'),
    list(found, roots));
  drawProblems((found.Problems ?? []).filter((holder) => !holder.IsVanished && !isBlocker(holder)));
}

function drawProblems(holders) {
  $('problems').hidden = !holders.length;
  patch($('problems'), holders.length > 0 && problemTable(holders.slice(0, PAGE)),
    holders.length > PAGE && h('p', { class: 'soft' }, 'Search for a service to find the other holders with a problem.'));
}

function drawTools({ Total: total, Matched: matched, Leaves: leaves }, roots) {
  if (roots.length < 2 && query.root) show({ root: '' });
  $('tools').hidden = !total;
  $('filter').hidden = roots.length < 2;
  $('all-roots').setAttribute('aria-pressed', !query.root);
  $('old-root').setAttribute('aria-pressed', !!query.root);
  $('back').disabled = !query.offset;
  $('next').disabled = query.offset + PAGE >= matched;
  patch($('range'), matched ? `${count(query.offset + 1)}–${count(query.offset + leaves.length)} of ${count(matched)}` : 'none');
}

function list({ Total: total, Matched: matched, Leaves: leaves, Unknown: unknown }, roots) {
  if (!total) {
    return [
      h('p', null, 'No service has requested a leaf yet. Try one:'),
      h('p', null, h('code', null, 'caserver cert web')),
    ];
  }
  if (!matched) {
    const none = unknown ? `It is unknown who uses the old root: ${unknown}.` : 'No service uses the old root.';
    return h('p', { class: 'soft' }, query.search ? `No service matches “${query.search}”.` : none);
  }
  const several = roots.length > 1; // only then the column for the root is worth its place
  const life = h('th', { scope: 'col', class: 'far', colspan: several ? 1 : 2 }, 'Lifetime');
  const columns = [column('Service'), column('Leaves', 'far'), several && column('Root'), life, column('Renewal'), column('Expires', 'n far')];
  return table('Leaves by service', columns, leaves.map((leaf) => row(leaf, roots, several)));
}

function row(leaf, roots, several) {
  const root = roots.find(({ ID }) => ID === leaf.RootID);
  const [issued, usual, expires] = [leaf.IssuedAt, leaf.RenewsAt, leaf.ExpiresAt].map(Date.parse);
  const moved = Date.parse(seen.status?.data?.Rotation?.MovedAt); // a rotation replaces old leaves early
  const renewed = root && !root.Active && moved > serverTime() ? Math.min(usual, moved) : usual;
  return h('tr', null,
    h('th', { scope: 'row' }, leaf.Service,
      leaf.Failing > 0 && h('small', { class: toneOfCode('HolderFails') }, plural(leaf.Failing, 'failing holder')),
      leaf.HoldersBehind > 0 && h('small', null, `behind: ${some(leaf.Behind.map(({ Holder }) => Holder), leaf.HoldersBehind)}`),
      leaf.HoldersUnknown && h('small', null, 'some holders are unknown')),
    h('td', { class: 'far' }, count(leaf.Leaves)),
    several && h('td', null, root && seal(root), h('span', { class: 'unseen' }, root?.Active ? 'new' : 'old')),
    h('td', { class: 'life far', colspan: several ? 1 : 2 }, lifetime(issued, renewed, expires)),
    h('td', null, relative(renewed)),
    h('td', { class: 'n far' }, stamp(expires)));
}
