// Section "Servers": their health as the leader sees it, and the last backup.

import { serverTime } from './api.js';
import { answer, column, fill, h, table } from './dom.js';
import { toneOfCode, toneOfSubject } from './findings.js';
import { seen } from './live.js';
import { SECOND, duration, goDuration, plural, relative, sentence, stamp, withCode } from './words.js';

export function drawServers() {
  const { Servers: servers, FailureTolerance: tolerance } = seen.health.data;
  const healthy = servers.filter(({ Healthy }) => Healthy).length, leader = servers.find(({ Leader }) => Leader);
  const last = Math.max(...servers.map(({ LastIndex }) => LastIndex));
  const columns = ['Server', 'Role', 'Last contact', 'Lag', column('Version', 'far'), column('Up since', 'n far')];
  const upgrade = seen.upgrade?.data;
  fill('servers',
    answer(`${healthy} of ${servers.length} healthy`, leader ? `${leader.Name} is the leader` : 'no leader',
      servers.length > 1 && !['DataLost', 'LinkUnstable'].some((code) => toneOfCode(code)) && `tolerates ${plural(tolerance, 'failure')}`,
      upgrade && `cluster level ${upgrade.Level}`),
    [table('Servers', columns, servers.map((each) => row(each, last))), backups(),
      upgrade?.Hint && h('p', { class: 'soft' }, withCode(sentence(upgrade.Hint)))]);
}

/** Each server writes its own backups; this is about the one that serves the page. */
function backups() {
  const { Backups: own, Node: node } = seen.status?.data ?? {};
  if (!own) return null;
  if (!own.Enabled) return h('p', { class: 'soft note' }, `Automatic backups are off on ${node}.`);
  const fails = seen.ready?.data?.Degraded?.some(({ Code }) => Code === 'BackupOverdue');
  const at = Date.parse(own.LastAt), last = own.LastAt ? [stamp(at), `, ${relative(Math.min(at, serverTime() - 1))}`] : 'none yet';
  return h('p', { class: `note ${fails ? toneOfCode('BackupOverdue') : 'soft'}` },
    fails ? `Automatic backups fail on ${node}. Last good one: ` : `Last automatic backup on ${node}: `, last, '.');
}

function row(server, last) {
  const role = server.Leader ? 'leader' : server.Voter ? 'follower' : 'not a voter yet';
  const lag = last - server.LastIndex;
  return h('tr', { class: toneOfSubject('servers', server.Name) },
    h('th', { scope: 'row' }, server.Name, ' ', h('span', { class: 'soft far' }, server.Address)),
    h('td', null, role),
    h('td', null, server.Leader ? '' : contact(goDuration(server.LastContact))),
    h('td', null, lag ? plural(lag, 'entry', 'entries') : 'none'),
    h('td', { class: 'far' }, server.Version),
    h('td', { class: 'n far' }, stamp(Date.parse(server.StableSince))));
}

const contact = (ms) => (ms < SECOND ? `${Math.ceil(ms)} ms ago` : `${duration(ms)} ago`);
