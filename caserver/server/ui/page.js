// The page at /ui/: follows the server with its HTTP API and draws what it says.
//
// live.js keeps the latest answers, verdict.js words the headline, and every section has a file of its own.

import { drawAudit } from './audit.js';
import { drawConfiguration, startConfiguration } from './configuration.js';
import { $, fill, h, patch } from './dom.js';
import { findings } from './findings.js';
import { drawHosts, startHosts } from './hosts.js';
import { contact, follow, isRevoking, needsLogin, seen } from './live.js';
import { drawJWT } from './jwt.js';
import { drawLogin, startLogin } from './login.js';
import { drawPartners } from './partners.js';
import { drawRevocation } from './revocation.js';
import { drawRoots } from './roots.js';
import { drawRotation } from './rotation.js';
import { outline, seal } from './seal.js';
import { drawServers } from './servers.js';
import { drawServices, startServices } from './services.js';
import { ended } from './session.js';
import { drawUpcoming } from './upcoming.js';
import { verdict } from './verdict.js';
import { MINUTE, command, withCode } from './words.js';

// Section: the part of the API that it shows, and its function
const SECTIONS = {
  upcoming: ['forecast', drawUpcoming],
  servers: ['health', drawServers],
  roots: ['roots', drawRoots],
  services: ['leaves', drawServices],
  configuration: ['configuration', drawConfiguration],
  audit: ['audit', drawAudit],
};
const ICON_COLOURS = { bad: '%23d3382c', warn: '%23c47a00', '': '%234a7fd6' };

function draw() {
  drawHead();
  drawLogin();
  if (ended.aborted) {
    for (const column of document.querySelectorAll('.column')) column.remove(); // with a draft, which may hold secrets
    return;
  }
  drawRevocation();
  drawRotation();
  drawHosts();
  drawPartners();
  drawJWT();
  for (const [id, [part, drawSection]] of Object.entries(SECTIONS)) {
    $(id).hidden = part !== 'roots' && needsLogin();
    if (seen[part]?.data) drawSection();
    else fill(id, null, h('p', { class: 'soft' }, seen[part]?.fault || seen.status?.fault || 'Loading'));
  }
}

function drawHead() {
  const [tone, title, lead, commands = []] = verdict(), status = seen.status?.data, roots = seen.roots?.data?.Roots ?? [];
  const active = roots.find(({ Active }) => Active), rotation = status?.Rotation;
  const former = rotation && roots.find(({ ID }) => ID === rotation.FromRootID);
  $('title').className = tone;
  patch($('title'), title);
  patch($('lead'), withCode(lead), commands.map(command));
  patch($('checks'), findings(title));
  patch($('announcement'), title);
  patch($('place'), status && `${status.Datacenter}, server ${status.Node}`);
  patch($('connection'), contact().isLost || ended.aborted ? 'Disconnected' : contact().lastAnswer > 0 && 'Live');
  patch($('crest'), former && seal(former), active && seal(active));
  const share = rotation?.Services && !isRevoking() ? `${Math.floor((100 * rotation.Moved) / rotation.Services)} %, ` : '';
  document.title = `${share}${title} · ${status?.Datacenter ?? 'caserver'}`;
  if (active) drawIcon(ICON_COLOURS[tone], outline(active.ID));
}

function drawIcon(colour, path) {
  const picture = `<path fill='${colour}' fill-rule='evenodd' d='${path}'/>`;
  const icon = `data:image/svg+xml,<svg xmlns='http://www.w3.org/2000/svg' viewBox='0 0 100 100'>${picture}</svg>`;
  if ($('icon').href !== icon) $('icon').href = icon;
}

let frame = 0;

function drawSoon() {
  frame ||= requestAnimationFrame(() => {
    frame = 0;
    draw();
  });
}

startLogin();
startServices();
startHosts();
startConfiguration();
follow(drawSoon);
setInterval(drawSoon, MINUTE / 6); // relative times
