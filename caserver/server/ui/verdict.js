// The headline. The servers judge, so their verdict alone gives the tone.
//
// The page may choose a more telling title, such as the state of a revocation. Without a verdict, it says why there is none.

import { serverTime } from './api.js';
import { latestRevocation } from './audit.js';
import { headline } from './findings.js';
import { checked, contact, needsLogin, seen } from './live.js';
import { partnerProblem } from './partners.js';
import { IS_LOCAL } from './program.js';
import { nextStep, revocation } from './revocation.js';
import { ended } from './session.js';
import { behind, date, relative, sentence, some } from './words.js';

const TONES = { problem: 'bad', healthy: '' }; // any other verdict has the tone of a warning
const WORKING = ['healthy', 'warning'];

/** Return [tone, title, explanation, commands]. */
export function verdict() {
  if (ended.aborted) return ['', ...ended.reason];
  const report = checked();
  const outage = unreachable() ?? unready();
  return [tone(report), ...(revoking(outage) ?? compromised(outage) ?? outage ?? (report ? judged(report) : unjudged()))];
}

function tone(report) {
  if (report) return TONES[report.Verdict] ?? 'warn';
  if (contact().isLost || seen.ready?.data?.Ready === false) return 'bad';
  return whyUnjudged() || seen.ready?.data?.Degraded.length ? 'warn' : ''; // as the verdict "unknown"
}

/** Here and in `compromised`, an outage keeps the title, because it prevents the withdrawal. */
function revoking(outage) {
  const found = revocation();
  const problem = !seen.status?.data && seen.ready?.data?.Degraded.find(({ Code }) => Code === 'RevocationUnfinished'); // needs no login
  if (!found && !problem) return null;
  const [title, next, commands] = found ? nextStep(found) : ['A revocation is unfinished', needsLogin() ? 'Log in to see the steps.' : ''];
  const cause = latestRevocation() || (found?.Stolen.length ? `Stolen: ${some(found.Stolen, found.Stolen.length)}.` : '');
  return [outage?.[0] ?? title, `${outage?.[1] ?? ''} ${cause} Services may still accept the stolen leaves. ${next}`, commands];
}

function compromised(outage) {
  const status = seen.status?.data, roots = status?.Roots.filter(({ DistrustedAt }) => DistrustedAt) ?? [];
  const problem = !status && seen.ready?.data?.Degraded.find(({ Code }) => Code === 'RootDistrusted'); // needs no login
  if (!roots.length && !problem) return null;
  const todo = problem ? sentence(problem.Reason).slice(0, -1) // it ends with the command
    : `Proxies accept leaves that the compromised key signs. ${behind(status.Rotation)} To remove the root, run:`;
  return [outage?.[0] ?? 'Withdraw the compromised root', `${outage?.[1] ?? ''} ${todo}`,
    roots.map(({ ID }) => `caserver roots withdraw ${ID}`)];
}

function unreachable() {
  const { lastAnswer, isLost } = contact();
  if (isLost) {
    const shown = lastAnswer ? `The page shows the state of ${date(lastAnswer)}. ` : '';
    return [IS_LOCAL ? 'No server answers' : 'This server does not answer', `${shown}Trying again.`];
  }
  return seen.ready?.data ? null : ['Connecting', ''];
}

function unready() {
  const { Ready: ready, Degraded: problems } = seen.ready.data;
  const conflict = problems.find(({ Code }) => Code === 'IncompatibleRelease');
  if (conflict && !ready) return ['This server cannot work with the others', `${conflict.Reason}.`];
  if (seen.status?.data?.Leader === '' || problems.some(({ Code }) => Code === 'NoLeader')) {
    return ['No leader', 'Connections between services go on, and cached leaves are still served. '
      + 'New leaves and changes wait until a majority of the servers is connected.'];
  }
  return ready ? null : ['This server is not ready', reasons(problems)];
}

const whyUnjudged = () => !needsLogin() && (seen.status?.fault || seen.checks?.fault);

function unjudged() {
  const problems = reasons(seen.ready.data.Degraded); // they need no login, but have no severity
  if (needsLogin()) return [problems ? 'Degraded' : 'This server is ready', `${problems} Log in to see the cluster and its health.`];
  const fault = whyUnjudged();
  return fault ? ['Unknown: could not check the CA', `${sentence(fault)} ${problems}`] : ['Checking', problems];
}

function judged(report) {
  if (!WORKING.includes(report.Verdict)) return [headline(report), ''];
  return rotating() ?? [headline(report), nextAction()];
}

function rotating() {
  const rotation = seen.status?.data?.Rotation;
  if (!rotation) return null;
  if (rotation.Stalled) return ['The rotation is stalled', `${sentence(rotation.Stalled)} The old root stays trusted.`];
  if (!rotation.CrossSigned && rotation.Moved < rotation.Services) {
    return ['Rotation in progress', 'The new root is not cross-signed. Services reject new leaves until they have fetched it.'];
  }
  const until = rotation.OldRootRemovedAt ? ` until ${date(Date.parse(rotation.OldRootRemovedAt))}` : '';
  const done = rotation.Unknown ? 'Some holders of old leaves are unknown' : 'All services use the new root';
  const title = rotation.Moved < rotation.Services ? 'Rotation in progress' : done;
  return [title, `The old root is trusted${until}. ${behind(rotation) || partnerProblem() || nextAction()}`];
}

function nextAction() {
  if (seen.upgrade?.data?.Hint) return sentence(seen.upgrade.data.Hint);
  if (seen.status?.data?.Services === 0) return 'The CA is ready for the first service.';
  if (!seen.forecast?.data) return '';
  const next = seen.forecast.data.Events.find(({ Automatic }) => !Automatic);
  if (!next) return 'All renewals are automatic.';
  const due = Date.parse(next.ActAt);
  return due > serverTime() ? `The next renewal by hand is due ${relative(due)}.` : sentence(next.Action);
}

const reasons = (problems) => [...new Set(problems.map(({ Reason }) => sentence(Reason)))].join(' ');
