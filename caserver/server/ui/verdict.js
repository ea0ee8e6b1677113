// The headline: the most urgent problem that the page has read from the API.
//
// Only `caserver status` calls the CA healthy, and the page has no copy of its rules. `caserver ui` runs them for the page, and
// their verdict becomes the headline unless the page knows something as urgent. A server cannot run them.

import { serverTime } from './api.js';
import { latestRevocation } from './audit.js';
import { fold, h } from './dom.js';
import { riskOf, toneOf } from './holders.js';
import { contact, needsLogin, renew, seen } from './live.js';
import { partnerProblem } from './partners.js';
import { IS_LOCAL } from './program.js';
import { nextStep, revocation } from './revocation.js';
import { ended } from './session.js';
import { urgency } from './upcoming.js';
import { advice, behind, date, plural, relative, respelled, some, withCode } from './words.js';

const PARTS = ['status', 'health', 'forecast'];
const TONES = { problem: 'bad', unknown: 'warn', warning: 'warn', healthy: '' }; // by the verdict of `caserver status`

let situation; // the page's own headline when it last asked for that verdict

/** Return [tone, title, explanation, commands]. The first thing that applies wins. */
export function verdict() {
  if (ended.aborted) return ['', ...ended.reason];
  const outage = unreachable() ?? unready();
  const own = revoking(outage) ?? compromised(outage) ?? outage ?? unhealthy() ?? expiring() ?? holders() ?? degraded()
    ?? unknown() ?? rotating() ?? partners() ?? away();
  const title = (own ?? calm())[1].replace(/\d+/g, '');
  if (title !== situation && isInformed()) {
    situation = title;
    renew('verdict');
  }
  const shared = seen.verdict?.data;
  if (!shared || (own && (own[0] === 'bad' || shared.Verdict !== 'problem'))) return own ?? calm();
  const [first] = shared.Checks;
  return [TONES[shared.Verdict], titleOf(shared), `${first ? `${finding(first)} ` : ''}Next: ${shared.Next}`];
}

const isInformed = () => PARTS.every((part) => seen[part]?.data);
const titleOf = ({ Headline }) => Headline.replace(/\.$/, '');
const finding = ({ Name, Result }) => advice(`${Name}: ${Result}`);

/** All problems and warnings of `caserver status`, folded below the headline with this title. */
export function checks(title) {
  const shared = seen.verdict?.data;
  if (!shared?.Checks.length) return null;
  return fold('all-checks', title === titleOf(shared) ? 'Details' : shared.Headline, shared.Checks.map((check) =>
    h('p', { class: check.IsWarning ? 'warn' : 'bad' }, finding(check), h('small', null, withCode(advice(check.Remedy))))));
}

/** Here and in `compromised`, an outage keeps the title, because it prevents the withdrawal. */
function revoking(outage) {
  const found = revocation();
  const problem = !seen.status?.data && seen.ready?.data?.Degraded.find(({ Code }) => Code === 'RevocationUnfinished'); // needs no login
  if (!found && !problem) return null;
  const [title, next, commands] = found ? nextStep(found) : ['A revocation is unfinished', needsLogin() ? 'Log in to see the steps.' : ''];
  const cause = latestRevocation() || (found?.Stolen.length ? `Stolen: ${some(found.Stolen, found.Stolen.length)}.` : '');
  return ['bad', outage?.[1] ?? title, `${outage?.[2] ?? ''} ${cause} Services may still accept the stolen leaves. ${next}`, commands];
}

function compromised(outage) {
  const status = seen.status?.data, roots = status?.Roots.filter(({ DistrustedAt }) => DistrustedAt) ?? [];
  const problem = !status && seen.ready?.data?.Degraded.find(({ Code }) => Code === 'RootDistrusted'); // needs no login
  if (!roots.length && !problem) return null;
  const todo = problem ? advice(problem.Reason).slice(0, -1) // it ends with the command
    : `Proxies accept leaves that the compromised key signs. ${behind(status.Rotation)} To remove the root, run:`;
  return ['bad', outage?.[1] ?? 'Withdraw the compromised root', `${outage?.[2] ?? ''} ${todo}`,
    roots.map(({ ID }) => `caserver connect ca withdraw ${ID}`)];
}

function unreachable() {
  const { lastAnswer, isLost } = contact();
  if (isLost) {
    const shown = lastAnswer ? `The page shows the state of ${date(lastAnswer)}. ` : '';
    return ['bad', IS_LOCAL ? 'No server answers' : 'This server does not answer', `${shown}Trying again.`];
  }
  return seen.ready ? null : ['', 'Connecting', ''];
}

function unready() {
  const { Ready: ready, Degraded: problems } = seen.ready.data;
  const conflict = problems.find(({ Code }) => Code === 'IncompatibleRelease');
  if (conflict && !ready) return ['bad', 'This server cannot work with the others', `${respelled(conflict.Reason)}.`];
  if (seen.status?.data?.Leader === '' || problems.some(({ Code }) => Code === 'NoLeader')) {
    return ['bad', 'No leader', 'Connections between services go on, and cached leaves are still served. '
      + 'New leaves and changes wait until a majority of the servers is connected.'];
  }
  return ready ? null : ['bad', 'This server is not ready', reasons(problems)];
}

function unhealthy() {
  const health = seen.health?.data, names = (health?.Servers ?? []).filter(({ Healthy }) => !Healthy).map(({ Name }) => Name);
  if (!names.length) return null;
  const title = `${names.join(' and ')} ${names.length > 1 ? 'are' : 'is'} unhealthy`;
  const risk = health.FailureTolerance ? '' : ' If another one fails, no new leaf can be signed.';
  return ['warn', title, `The other servers go on.${risk}`];
}

function expiring() {
  const event = seen.forecast?.data?.Events.find(urgency);
  if (!event) return null;
  const end = Date.parse(event.ExpiresAt), verb = end > serverTime() ? 'expires' : 'expired';
  return [urgency(event), `${event.Subject} ${verb} ${relative(end)}`, advice(event.Problem || event.Action)];
}

function holders() {
  const { Failing: failing, AtRisk: atRisk, Problems: [first, ...others] = [] } = seen.status?.data ?? {};
  if (!first) return null;
  const total = failing || atRisk, name = `${first.Service} on ${first.Holder}`;
  const title = failing ? plural(total, 'holder fails', 'holders fail') : `${plural(total, 'holder is', 'holders are')} at risk`;
  const lead = [`${name}: ${first.Problem}.`, riskOf(first), advice(first.Remedy)].filter(Boolean).join(' ');
  return [[first, ...others].some((each) => toneOf(each) === 'bad') ? 'bad' : 'warn', title, lead];
}

function degraded() {
  // The leader alone knows the problems of the provider.
  const problems = [...(seen.health?.data?.Degraded ?? []), ...seen.ready.data.Degraded];
  return problems.length ? ['warn', 'Degraded', reasons(problems)] : null;
}

function unknown() {
  if (needsLogin()) return ['', 'This server is ready', 'Log in to see the cluster and its services.'];
  if (isInformed()) return null;
  const fault = PARTS.map((part) => seen[part]?.fault).find(Boolean);
  return fault ? ['', 'This server is ready', advice(fault)] : ['', 'Connecting', ''];
}

function rotating() {
  const rotation = seen.status.data.Rotation;
  if (!rotation) return null;
  if (rotation.Stalled) return ['warn', 'The rotation is stalled', `${advice(rotation.Stalled)} The old root stays trusted.`];
  if (!rotation.CrossSigned && rotation.Moved < rotation.Services) {
    return ['warn', 'Rotation in progress', 'The new root is not cross-signed. Services reject new leaves until they have fetched it.'];
  }
  const until = rotation.OldRootRemovedAt ? ` until ${date(Date.parse(rotation.OldRootRemovedAt))}` : '';
  const done = rotation.Unknown ? 'Some holders of old leaves are unknown' : 'All services use the new root';
  const title = rotation.Moved < rotation.Services ? 'Rotation in progress' : done;
  return ['', title, `The old root is trusted${until}. ${behind(rotation) || partnerProblem() || nextAction()}`];
}

function partners() {
  const problem = partnerProblem();
  return problem ? ['warn', 'A partner is not up to date', problem] : null;
}

function away() {
  const hosts = !IS_LOCAL && seen.hosts?.data?.Away;
  return hosts ? ['warn', `${plural(hosts, 'host is', 'hosts are')} away`, 'The programs of such a host may still run, so a revocation would wait for them.'] : null;
}

function calm() {
  if (!seen.status.data.Services) return ['', 'Ready for the first service', 'The CA has a root, and every server can issue leaves.'];
  return ['', 'The CA is ready', nextAction() + (IS_LOCAL ? '' : ' For all checks, run `caserver status`.')];
}

function nextAction() {
  if (seen.upgrade?.data?.Hint) return advice(seen.upgrade.data.Hint);
  const next = seen.forecast.data.Events.find(({ Automatic }) => !Automatic);
  if (!next) return 'All renewals are automatic.';
  const due = Date.parse(next.ActAt);
  return due > serverTime() ? `The next renewal by hand is due ${relative(due)}.` : advice(next.Action);
}

const reasons = (problems) => [...new Set(problems.map(({ Reason }) => advice(Reason)))].join(' ');
