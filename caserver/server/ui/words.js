// Words for times and numbers. All times are milliseconds of the server's clock.

import { serverTime } from './api.js';
import { h, remembered } from './dom.js';

export const SECOND = 1e3, MINUTE = 60 * SECOND, HOUR = 60 * MINUTE, DAY = 24 * HOUR;
export const MONTH = 30.44 * DAY, YEAR = 365.25 * DAY;
const UNITS = [[YEAR, 'year'], [MONTH, 'month'], [DAY, 'day'], [HOUR, 'hour'], [MINUTE, 'minute'], [SECOND, 'second']];

const numbers = new Intl.NumberFormat('en');
const formats = remembered((options) => new Intl.DateTimeFormat('en-GB', JSON.parse(options))); // slow to create

export const count = (n) => numbers.format(n);
export const plural = (n, one, more = `${one}s`) => `${count(n)} ${n === 1 ? one : more}`;
export const sentence = (text) => `${text.charAt(0).toUpperCase()}${text.slice(1)}${/[.!?]$/.test(text) ? '' : '.'}`;

/** Show the commands that stand between backticks in a message as code. */
export const withCode = (message) => message.split(/`(caserver [^`]*)`/).map((text, i) => (i % 2 ? h('code', null, text) : text));

/** A command in a line of its own; one click selects it. */
export const command = (line) => h('code', { class: 'command' }, line);

const NAMED = 3; // holders

/** The first of `total` names. */
export const some = (names, total) => names.slice(0, NAMED).join(', ') + (total > NAMED ? ` and ${count(total - NAMED)} more` : '');

/** Who has no leaf of the new root yet; empty if all are known to have one. */
export function behind(rotation) {
  const names = rotation?.Behind?.map(({ Service, Holder }) => `${Service} on ${Holder}`) ?? [];
  return [
    names.length && `Still on an old root: ${some(names, rotation.HoldersBehind)}.`,
    rotation?.Unknown && `It is unknown who else is behind: ${rotation.Unknown}.`,
  ].filter(Boolean).join(' ');
}

/** A duration in its largest unit that still tells enough: 47 hours, 2 days. */
export function duration(ms) {
  const [size, name] = UNITS.find(([unit]) => ms >= 2 * unit) ?? UNITS.at(-1);
  return plural(Math.max(0, Math.floor(ms / size)), name);
}

export function relative(time) {
  const left = time - serverTime();
  return left >= 0 ? `in ${duration(left)}` : `${duration(-left)} ago`;
}

/** A time of today as 07:46; others with their day, and only as exact as it matters. */
export function date(time) {
  const far = Math.abs(time - serverTime());
  const isToday = new Date(time).toDateString() === new Date(serverTime()).toDateString();
  return formats(JSON.stringify({
    ...(far <= 20 * DAY && { hour: '2-digit', minute: '2-digit' }),
    ...(!isToday && { day: 'numeric', month: 'short' }),
    ...(far > 300 * DAY && { year: 'numeric' }),
  })).format(time);
}

export function stamp(time) {
  const exact = new Date(time).toISOString();
  return h('time', { datetime: exact, title: exact }, date(time));
}

const GO_UNITS = { h: HOUR, m: MINUTE, s: SECOND, ms: 1, µs: 1e-3, us: 1e-3, ns: 1e-6 };

/** Milliseconds of a duration as Go writes it, such as 1m2.5s. */
export function goDuration(text) {
  const parts = [...text.matchAll(/([\d.]+)(ms|µs|us|ns|h|m|s)/g)];
  return parts.reduce((sum, [, number, unit]) => sum + number * GO_UNITS[unit], 0);
}
