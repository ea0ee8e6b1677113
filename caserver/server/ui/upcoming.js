// Section "Upcoming": everything that will expire, and who renews it.

import { serverTime } from './api.js';
import { timeAxis, timeline } from './charts.js';
import { answer, column, fill, h, table } from './dom.js';
import { toneOfSubject } from './findings.js';
import { seen } from './live.js';
import { MINUTE, duration, relative, stamp } from './words.js';

const isDue = (event) => !event.Automatic && Date.parse(event.ActAt) <= serverTime();

export function drawUpcoming() {
  const { Events: events, UncheckedServers: unchecked } = seen.forecast.data;
  const manual = events.filter(({ Automatic }) => !Automatic), automatic = events.filter(({ Automatic }) => Automatic);
  const axis = h('th', { scope: 'col', class: 'axis' }, timeAxis(), h('span', { class: 'unseen' }, 'Timeline'));
  const heads = [column(manual.length ? 'By hand' : 'Automatic'), axis, column('Due', 'n')];
  const second = manual.length > 0 && automatic.length > 0
    && h('tr', { class: 'group' }, h('th', { colspan: 2, scope: 'colgroup' }, 'Automatic'));
  const missing = unchecked.length > 0
    && h('p', { class: 'soft' }, `Not checked: HTTPS certificates of ${unchecked.join(', ')}`);
  const rows = [manual.map(row), second, automatic.map(row)];
  fill('upcoming', summary(manual[0]), [table('Upcoming expiries', heads, rows), missing]);
}

function summary(next) {
  if (!next) return answer('All automatic');
  if (isDue(next)) return answer('Now', next.Action);
  return answer(duration(Date.parse(next.ActAt) - serverTime()), 'until the next renewal by hand');
}

/** The API words each action as an order, also if nobody has to follow it. */
const action = ({ Action, Automatic }) => (Automatic ? 'caserver will ' + Action.charAt(0).toLowerCase() + Action.slice(1) : Action);

function row(event) {
  const act = Date.parse(event.ActAt), end = Date.parse(event.ExpiresAt);
  const tone = toneOfSubject('expiry', event.Subject);
  return h('tr', { class: tone },
    h('th', { scope: 'row' }, event.Subject, h('small', null, event.Problem || action(event))),
    h('td', { class: 'track' }, timeline(act, end, `${tone} ${event.Automatic ? 'automatic' : 'manual'}`)),
    h('td', { class: 'n' }, isDue(event) ? 'now' : stamp(act),
      h('small', null, end - act > MINUTE ? ['expires ', stamp(end)] : relative(act))));
}
