// Keeps the latest answers of the API in `seen`.
//
// One blocking query waits for changes of everything, because a browser opens only six connections to a server. Its answer
// has indexes, and only what has changed is read again. Reads accept the state of this server, so the page works without a
// leader. What only the leader knows then stays as it was.

import { TIMEOUT, ask, hasToken } from './api.js';
import { IS_LOCAL } from './program.js';
import { ended } from './session.js';

const AUDIT_ENTRIES = 200; // all that the leader keeps: automatic ones must not displace the change of a person
// Seconds of a blocking query. Common proxies end a request after 60, and `caserver ui` takes 10 for a server that hangs.
const WAIT = IS_LOCAL ? 5 : 30;
const PAUSE = 1e3; // after a failure
const PULSE = 5e3; // between two looks at what has no index
const GLANCE = 250; // between two looks at whether the checks are due
const CHECKS_PAUSE_MAX = 30e3;
const CHECKS_PAUSE_PER_ITEM = 5; // for each host and service, because the checks walk through them
const CHECKS_HASTE = 5; // after a change, the pause is so many times shorter
const CHECKS_AGE_MAX = 60e3;
const CHECKS_LEVEL = 5; // below it, `caserver ui` may have to run the checks itself, with many requests
const REVOCATION_LEVEL = 5;
const REFUSED = 403, SERVER_ERROR = 500;

/** Name of a part: its latest answer as { data, fault, status, number }. */
export const seen = {};

const hasLeader = () => seen.status?.data?.Leader !== '';
const ofLeader = (path) => (hasLeader() ? path : `${path}?stale`);

/** Whether the servers report the step and the blockers of a revocation; undefined until the cluster level is known. */
export const hasRevocationRoute = () => (seen.upgrade?.data ? seen.upgrade.data.Level >= REVOCATION_LEVEL : undefined);

/** `Revoking` ends with the withdrawal. The leader then still waits until the holders have followed. */
export const isRevoking = () => Boolean(seen.status?.data?.Revoking
  || (seen.revocation?.data?.Finishes && seen.revocation.data.RootIDs.length));

const paths = {
  revocation: () => hasRevocationRoute() && hasLeader() && '/v1/connect/ca/revocation',
  holders: () => hasRevocationRoute() === false && isRevoking() && ofLeader('/v1/connect/ca/holders'),
  ready: () => '/v1/status/ready',
  token: () => !IS_LOCAL && '/v1/acl/token/self?stale', // the answer has the token
  health: () => ofLeader('/v1/operator/autopilot/health'),
  upgrade: () => '/v1/operator/upgrade?stale',
  roots: () => '/v1/connect/ca/roots?stale',
  forecast: () => ofLeader('/v1/connect/ca/forecast'),
  configuration: () => '/v1/connect/ca/configuration?stale',
  partners: () => ofLeader('/v1/connect/ca/partners'),
  jwt: () => '/v1/connect/ca/jwt-issuer?stale',
  audit: () => hasLeader() && `/v1/operator/audit?limit=${AUDIT_ENTRIES}`,
};

// Parts of features that a cluster may not use -> whether it does. An unused part is read again only after a change.
const FEATURES = {
  hosts: ({ Joined, JoinTokens }) => Joined + JoinTokens > 0,
  partners: ({ Partners }) => Partners.length > 0,
  jwt: ({ Enabled }) => Enabled,
};
const inUse = () => Object.keys(FEATURES).filter((part) =>
  (seen[part]?.data ? FEATURES[part](seen[part].data) : !(seen[part]?.status < SERVER_ERROR)));
const latestChange = () => JSON.stringify(seen.audit?.data?.Entries.find(({ Allowed }) => Allowed));

let changed = () => {};
let lastAnswer = 0, isLost = false, requests = 0;
let restarting = new AbortController();

/** When the server answered last; `isLost`: it has not answered since. */
export const contact = () => ({ lastAnswer, isLost });

/** Whether most of the page is hidden because nobody has logged in. */
export const needsLogin = () => seen.status?.status === REFUSED && !hasToken();

/** The answer of the servers' checks; null unless it is current. "Healthy" also ends with any change of the situation. */
export function checked() {
  const last = seen.checks;
  if (!last?.data || isLost || !seen.status?.data || Date.now() - last.at > CHECKS_AGE_MAX) return null;
  return last.data.Verdict === 'healthy' && last.situation !== situation() ? null : last.data;
}

/** The facts in other parts whose change suggests a new verdict. */
function situation() {
  const { Leader, Indexes, Failing, AtRisk } = seen.status.data;
  const codes = ['ready', 'health'].flatMap((part) => seen[part]?.data?.Degraded ?? []).map(({ Code }) => Code);
  return JSON.stringify([Leader, Indexes.Roots, Failing > 0, AtRisk > 0, isRevoking(), codes, seen.health?.data?.Healthy === false]);
}

/** Set the path of a part whose query changes, such as a search. */
export const setPath = (part, path) => { paths[part] = path; };

/** Read parts again. */
export function load(...parts) {
  for (const part of parts) {
    const path = paths[part]();
    if (path) receive(part, path);
  }
}

/** Request a part and keep the answer, unless the page is restarted meanwhile. Return null if there is none. */
async function receive(part, path, timeout) {
  const { signal } = restarting, number = ++requests;
  let answer = null;
  try {
    answer = await ask(path, { signal, timeout });
  } catch {
    if (signal.aborted) return null;
  }
  isLost = answer === null;
  if (answer) lastAnswer = Date.now();
  if (answer && !(seen[part]?.number > number)) { // answers can overtake each other
    // Health and readiness have a document with status 429 or 503, too: bad news.
    const data = answer.data ?? (answer.status === REFUSED ? null : seen[part]?.data);
    const before = latestChange();
    const hadRoute = hasRevocationRoute();
    seen[part] = { data, status: answer.status, fault: answer.data ? '' : answer.text.split('\n')[0], number };
    if (before && latestChange() !== before) load(...Object.keys(FEATURES));
    if (hasRevocationRoute() !== hadRoute) load('revocation', 'holders');
  }
  changed();
  return answer;
}

/** Forget everything and begin again, because the token has changed or the session has ended. */
export function restart() {
  for (const part of Object.keys(seen)) delete seen[part];
  restarting.abort();
  restarting = new AbortController();
  changed();
}

/** Follow the server until the page is closed, or its session has ended; `whenChanged` is called after each change. */
export async function follow(whenChanged) {
  changed = whenChanged;
  ended.addEventListener('abort', restart);
  while (!ended.aborted) {
    load('ready', 'token');
    await Promise.all([followStatus(restarting.signal), followPulse(restarting.signal), followChecks(restarting.signal)]);
  }
}

async function followStatus(signal) {
  if (!hasToken() && (await receive('ready', paths.ready()))?.asksForLogin) {
    seen.status = { data: null, status: REFUSED, fault: '' }; // without asking, which the audit would list as a refusal
    load('roots');
    return;
  }
  let index = 0, known = { Indexes: {} }; // the last answer
  while (!signal.aborted) {
    await isVisible();
    const answer = await receive('status', `/v1/connect/ca/status?stale&index=${index}&wait=${WAIT}s`, WAIT * 1e3 + TIMEOUT);
    if (answer?.status === REFUSED) return; // and so would be the other parts
    if (answer?.ok) {
      const { Leader, Indexes } = answer.data;
      if (Leader !== known.Leader) load('ready', 'health', 'upgrade', ...Object.keys(FEATURES));
      if (Indexes.Roots !== known.Indexes.Roots) load('ready', 'health', 'roots', 'forecast', 'configuration', 'audit');
      if (Indexes.Roots !== known.Indexes.Roots && Leader === known.Leader) load(...inUse());
      if (Indexes.Roots !== known.Indexes.Roots || answer.data.Revoking !== known.Revoking) load('revocation', 'holders');
      const hasHolders = [known, answer.data].some(({ Rotation, Problems }) => Rotation || Problems?.length); // they have no index
      if (Indexes.Leaves !== known.Indexes.Leaves || hasHolders) load('leaves');
      if (answer.data.Failing !== known.Failing && Leader === known.Leader) load('hosts');
      known = answer.data;
    }
    index = answer?.ok ? answer.index : 0;
    if (!answer?.ok) await pause(PAUSE, signal);
  }
}

async function followPulse(signal) {
  while (!signal.aborted) {
    await pause(PULSE, signal);
    await isVisible();
    load('ready', ...(seen.status?.data ? ['health', 'upgrade', 'audit', ...inUse()] : ['roots']));
    if (seen.status?.data?.Leader) load('forecast'); // it depends on the time and on the provider, too
    if (isRevoking() || !(seen.revocation?.status < SERVER_ERROR)) load('revocation', 'holders');
  }
}

async function followChecks(signal) {
  while (!signal.aborted) {
    if (areChecksDue()) await receiveChecks(signal);
    await pause(GLANCE, signal);
    await isVisible();
  }
}

function areChecksDue() {
  const last = seen.checks;
  if (!seen.status?.data || last?.status === REFUSED) return false; // the audit trail would list each refusal
  if (!last) return true;
  const items = seen.upgrade?.data?.Level < CHECKS_LEVEL ? Infinity : seen.status.data.Services + (seen.hosts?.data?.Joined ?? 0);
  const usual = Math.min(CHECKS_PAUSE_MAX, Math.max(PULSE, items * CHECKS_PAUSE_PER_ITEM));
  return Math.abs(Date.now() - last.at) >= (last.situation === situation() ? usual : usual / CHECKS_HASTE);
}

/** Unlike other parts, a verdict does not outlast a failed request. The checks may time out while the server answers. */
async function receiveChecks(signal) {
  const before = situation();
  const answer = await ask('/v1/operator/checks', { signal }).catch(() => ({ text: 'the checks got no answer; trying again' }));
  if (signal.aborted) return;
  const data = answer.ok ? answer.data : null;
  const fault = data ? '' : answer.text.split('\n')[0] || `the checks failed with status ${answer.status}`;
  seen.checks = { data, fault, status: answer.status, at: Date.now(), situation: before };
  changed();
}

function pause(ms, signal) {
  return new Promise((resolve) => {
    const end = () => {
      signal.removeEventListener('abort', end);
      resolve();
    };
    setTimeout(end, ms);
    signal.addEventListener('abort', end);
  });
}

async function isVisible() {
  while (document.hidden) {
    await new Promise((resolve) => { document.addEventListener('visibilitychange', resolve, { once: true }); });
  }
}
