// The seal of a root: a rosette drawn from its ID. All roots have similar names; seals are told apart at a glance.

import { h, remembered } from './dom.js';

const POINTS = 120; // of one turn

export const outline = remembered((id) => {
  const [a, b, c, d] = id.split(':').map((byte) => parseInt(byte, 16));
  const turns = 2 + (b % 2), petals = 3 + (a % (7 - turns)), depth = 0.18 + (c % 4) * 0.05, bend = (d % 3) * 0.05;
  let path = '';
  for (let turn = 0; turn < turns; turn++) {
    for (let i = 0; i < POINTS; i++) {
      const angle = (2 * Math.PI * i) / POINTS, wave = petals * angle + (2 * Math.PI * turn) / turns;
      const radius = 49 * (1 - depth - bend + depth * Math.cos(wave) + bend * Math.cos(2 * wave));
      const x = 50 + radius * Math.sin(angle), y = 50 - radius * Math.cos(angle);
      path += `${i ? 'L' : 'M'}${x.toFixed(1)} ${y.toFixed(1)}`;
    }
    path += 'Z';
  }
  return path;
});

export function seal({ ID, Active }) {
  const kind = Active ? 'act' : 'old';
  return h('svg', { class: `seal ${kind}`, viewBox: '0 0 100 100', 'aria-hidden': 'true' }, h('path', { d: outline(ID) }));
}
