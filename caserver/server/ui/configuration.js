// Section "Configuration": the settings in force, and the plan of a change before it is applied.

import { ask, serverTime } from './api.js';
import { rotationBand } from './charts.js';
import { $, answer, fill, h, patch, settled } from './dom.js';
import { seen } from './live.js';
import { MINUTE, SECOND, count, plural, sentence } from './words.js';

const PATH = '/v1/connect/ca/configuration', REDACTED = '<redacted>';
const CHANGE_TIMEOUT = 150e3; // longer than that of the server
const PROVIDERS = { consul: 'Built-in', pkcs11: 'HSM', vault: 'Vault' };

let base = null; // provider and index of the configuration that is being edited
let latest = 0; // number of the latest draft; plans of earlier ones are dropped

export function startConfiguration() {
  $('change').onclick = open;
  $('discard').onclick = close;
  const planSoon = settled(plan, 300);
  $('draft').oninput = () => {
    latest++; // the plan on its way is that of the former draft
    $('apply').disabled = true;
    planSoon();
  };
  $('planner').onsubmit = (event) => {
    event.preventDefault();
    apply();
  };
}

export function drawConfiguration() {
  const { Provider: provider, Config: config } = seen.configuration.data;
  const rotates = String(config.AutoRotate).toLowerCase() === 'true';
  const inForce = Object.entries(config).filter(([name]) => rotates || name !== 'RotationPeriod');
  $('change').hidden = base !== null;
  fill('configuration', answer(PROVIDERS[provider] ?? provider, 'provider of the CA keys'),
    base === null && h('dl', null, inForce.map(([name, value]) => h('div', null,
      h('dt', null, name), h('dd', { class: value === REDACTED && 'soft' }, value === REDACTED ? 'redacted' : String(value))))));
}

function open() {
  const { Provider, Config, ModifyIndex } = seen.configuration.data;
  base = { Provider, ModifyIndex };
  $('draft').value = JSON.stringify(Config, null, 2);
  $('planner').hidden = false;
  latest++;
  $('apply').disabled = true;
  patch($('plan'));
  drawConfiguration();
  plan();
  $('draft').focus();
}

function close() {
  base = null;
  $('planner').hidden = true;
  $('draft').value = ''; // it may hold secrets
  drawConfiguration();
  $('change').focus();
}

const draft = () => ({ ...base, Config: JSON.parse($('draft').value) });

async function plan() {
  const number = latest;
  let found;
  try {
    const said = await ask('/v1/connect/ca/plan', { method: 'PUT', body: draft() });
    found = said.data ?? { Faults: said.text.split('\n') };
  } catch (error) {
    found = { Faults: [error instanceof SyntaxError ? `This is not JSON yet: ${error.message}` : 'The server does not answer.'] };
  }
  if (number !== latest || base === null) return;
  const { Faults = [], Changes = [], Rotation = null } = found;
  $('apply').disabled = Faults.length > 0 || !(Changes.length || Rotation);
  patch($('apply'), Rotation ? 'Apply and rotate' : 'Apply');
  patch($('plan'), describe(found));
}

function describe({ Faults = [], Warnings = [], Effects = [], Changes = [], Rotation = null }) {
  if (!Faults.length && !Changes.length && !Rotation) {
    return h('p', { class: 'soft' }, 'No change yet. Edit a value to see its effects.');
  }
  const changes = Changes.map(({ Key, From, To }) => h('div', null,
    h('dt', null, Key), h('dd', null, h('del', null, String(From || 'default')), ' ', h('ins', null, String(To || 'default')))));
  return [
    Faults.map((text) => h('p', { class: 'bad' }, text)),
    changes.length > 0 && h('dl', null, changes),
    Warnings.map((text) => h('p', { class: 'warn' }, sentence(text))),
    Effects.map((text) => h('p', null, sentence(text))),
    Rotation && describeRotation(Rotation),
  ];
}

function describeRotation(rotation) {
  const now = serverTime(), moved = now + Math.max(rotation.ReissueSeconds * SECOND, MINUTE);
  const steps = [['New root active', now, 3], ['Expected to move', moved, 45]];
  if (rotation.OldRootRemovedAt) steps.push(['Old root is removed', Math.max(moved, Date.parse(rotation.OldRootRemovedAt)), 82]);
  const effect = rotation.CrossSigned
    ? `${plural(rotation.Leaves, 'leaf', 'leaves')} will be replaced, and no connection breaks.`
    : 'It is not cross-signed: services reject new leaves until they have fetched it.';
  return [
    h('p', { class: !rotation.CrossSigned && 'warn' }, `A new root replaces the active one. ${effect}`),
    h('p', { class: 'soft' }, `A handshake carries ${plural(rotation.ChainCertificates, 'certificate')}, ${count(rotation.ChainBytes)} bytes.`),
    rotationBand(steps, [[moved, 1]]),
  ];
}

async function apply() {
  $('apply').disabled = true;
  try {
    const answered = await ask(PATH, { method: 'PUT', body: draft(), timeout: CHANGE_TIMEOUT });
    if (answered.ok) {
      close();
      scrollTo({ top: 0 });
    } else {
      patch($('plan'), answered.text.split('\n').map((line) => h('p', { class: 'bad' }, line)));
    }
  } catch {
    const text = 'The server did not answer. The change may have taken effect: read the configuration before you repeat it.';
    patch($('plan'), h('p', { class: 'bad' }, text));
  }
}
