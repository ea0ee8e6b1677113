// Pictures of time. Solid is what has happened, pale is what is expected. Tables and texts beside them say the same, so
// screen readers skip them.

import { serverTime } from './api.js';
import { h } from './dom.js';
import { DAY, HOUR, MONTH, YEAR, stamp } from './words.js';

const HIDDEN = { 'aria-hidden': 'true' };
const percent = (x) => `${x}%`;

/**
 * How services move from one root to the other: a band as high as all services.
 *
 * `steps` are [name, time, x in percent]: time runs at another pace between each two, because the first step takes
 * minutes and the last one days. `counted` and `forecast` are [time, share of the services]. Left of `now` stands only what
 * was counted, however old the forecast is. Without `now` all of it is expected.
 */
export function rotationBand(steps, forecast, counted = [], now = 0) {
  const [[, began, first]] = steps, [, removed, last] = steps.at(-1);
  const place = placeOn([...steps.map(([, at, x]) => [at, x]), [removed + 2 * DAY, 100]]);
  const here = now ? place(now) : first;
  const point = ([at, share]) => [place(at), 100 - 100 * share];
  const levels = [[first, 100], ...counted.map(point).map(([x, y]) => [Math.min(x, here), y])], [, level] = levels.at(-1);
  const past = levels.flatMap(([x, y], i) => [[x, y], [levels[i + 1]?.[0] ?? here, y]]); // stairs: a slope would rise too early
  const coming = forecast.map(point).filter(([x]) => x > here);
  const expected = [[here, level], ...coming, [100, coming.at(-1)?.[1] ?? level]];
  const isLeft = here < (first + last) / 2;
  return h('div', { class: 'rotation-band' },
    h('svg', { class: 'band', viewBox: '0 0 100 100', preserveAspectRatio: 'none', ...HIDDEN },
      h('rect', { class: 'was', width: here, height: 100 }),
      h('rect', { class: 'was pale', x: here, width: Math.max(0, last - here), height: 100 }),
      h('path', { class: 'is', d: area(past) }),
      h('path', { class: 'is pale', d: area(expected) })),
    h('svg', { class: 'marks', ...HIDDEN },
      steps.map(([, , x]) => h('line', { x1: percent(x), x2: percent(x), y1: 0, y2: 80 })),
      h('line', { class: 'trust', x1: 0, x2: percent(last), y1: -5, y2: -5 }),
      h('text', { class: isLeft ? 'soft right' : 'soft', x: isLeft ? percent(last) : 0, y: -15 }, 'old root trusted'),
      h('text', { x: percent(first + 1), y: 20 }, 'old root'),
      here < last && h('text', { x: '99%', y: 68, class: 'right' }, 'new root'),
      now > 0 && h('line', { class: 'now', x1: percent(here), x2: percent(here), y1: -10, y2: 80 }),
      now > 0 && h('text', { class: 'now', x: percent(Math.max(2, here)), y: -15 }, 'now')),
    h('ol', { class: `steps steps-${steps.length}` }, steps.map(([name, at]) =>
      h('li', null, name, h('small', null, at > serverTime() && at - began < HOUR && 'about ', stamp(at))))));
}

/** Return a function from a time to its x, given some stops as [time, x]. */
function placeOn(stops) {
  return (time) => {
    const i = stops.findIndex(([at]) => at > time);
    if (i < 1) return i ? 100 : stops[0][1];
    const [[before, x], [after, end]] = [stops[i - 1], stops[i]];
    return x + ((end - x) * (time - before)) / (after - before);
  };
}

/** The path of the area below a line. */
function area(line) {
  return `M${line[0][0]} 100${line.map(([x, y]) => `L${x.toFixed(2)} ${y.toFixed(2)}`).join('')}V100Z`;
}

// The axis is logarithmic, so that hours and decades fit one picture.
const AXIS = [[DAY, 'day'], [7 * DAY, 'week'], [MONTH, 'month'], [YEAR, 'year'], [10 * YEAR, 'decade']];
const SHORTEST = HOUR / 2;

function along(ms) {
  const x = (98 * Math.log1p(Math.max(0, ms) / SHORTEST)) / Math.log1p((10 * YEAR) / SHORTEST);
  return percent(Math.min(100, x).toFixed(2));
}

export function timeAxis() {
  return h('svg', HIDDEN,
    h('text', { x: 0, y: 14 }, 'now'),
    AXIS.map(([ms, name]) => h('text', { x: along(ms), y: 14 }, name)));
}

/** The time until something must be done, and what is left then: a ring acts by itself, a dot is for a person. */
export function timeline(act, end, kind) {
  const [acts, ends] = [act, end].map((time) => along(time - serverTime()));
  return h('svg', { class: `timeline ${kind}`, ...HIDDEN },
    AXIS.map(([ms]) => h('line', { class: 'grid', x1: along(ms), x2: along(ms), y1: 0, y2: '100%' })),
    h('line', { class: 'until', x1: 0, x2: acts, y1: '50%', y2: '50%' }),
    h('line', { class: 'spare', x1: acts, x2: ends, y1: '50%', y2: '50%' }),
    h('line', { class: 'end', x1: ends, x2: ends, y1: '30%', y2: '70%' }),
    h('circle', { cx: acts, cy: '50%', r: 4 }));
}

/** How much of a leaf's life is over, and when it is renewed. */
export function lifetime(issued, renewed, expires) {
  const at = (time) => percent(Math.min(100, (100 * (time - issued)) / (expires - issued)).toFixed(1));
  return h('svg', HIDDEN,
    h('line', { class: 'spare', x1: 0, x2: '100%', y1: '50%', y2: '50%' }),
    h('line', { class: 'until', x1: 0, x2: at(serverTime()), y1: '50%', y2: '50%' }),
    h('circle', { cx: at(renewed), cy: '50%', r: 3 }));
}
