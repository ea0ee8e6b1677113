// The findings of the servers. Their severity gives the colour of a problem, in the head and in the sections.

import { serverTime } from './api.js';
import { fold, h } from './dom.js';
import { checked } from './live.js';
import { count, relative, sentence, withCode } from './words.js';

const UNFOLDED = 3;
const LABELS = { failure: 'Problem', pending: 'Pending', warning: 'Warning' };

const tone = ({ Severity }) => (Severity === 'failure' ? 'bad' : 'warn');
const worstTone = (matches) => checked()?.Findings.filter(matches).map(tone)[0] ?? '';

/** The tone of the worst finding with one of these codes; empty if there is none. */
export const toneOfCode = (...codes) => worstTone(({ Code }) => codes.includes(Code));

/** The tone of the worst finding about one server, holder or certificate. */
export const toneOfSubject = (name, subject) => worstTone(({ Name, Subject }) => Name === name && Subject === subject);

export const headline = ({ Headline }) => Headline.replace(/\.$/, '');

/** The findings, and the parts that were not checked. Below a title that is not the servers' headline, all are folded. */
export function findings(title) {
  const report = checked();
  if (!report) return null;
  const listed = report.Findings.map(finding);
  const unchecked = report.NotChecked.map(({ Subject, Reason }) =>
    item({ class: 'warn', 'data-unchecked': Subject }, 'Not checked', sentence(`${Subject}: ${Reason}`)));
  if (!listed.length && !unchecked.length) return null;
  if (title !== headline(report)) return fold('all-checks', report.Headline, listed, unchecked);
  const more = listed.splice(UNFOLDED);
  return [listed, unchecked, more.length > 0 && fold('more-checks', `${count(more.length)} more`, more)];
}

function finding(found) {
  const { Code, Severity, Name, Result, Remedy, FailsAt } = found;
  const failsAt = Date.parse(FailsAt);
  const when = FailsAt && ` ${failsAt > serverTime() ? 'Fails' : 'Began to fail'} ${relative(failsAt)}.`;
  return item({ class: tone(found), 'data-code': Code, 'data-severity': Severity }, LABELS[Severity] ?? Severity,
    withCode(sentence(`${Name}: ${Result}`)), when, h('small', null, withCode(sentence(Remedy))));
}

const item = (attributes, label, ...content) => h('p', attributes, h('b', null, label), ' ', h('span', null, content));
