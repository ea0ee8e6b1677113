// Section "Rotation": services moving to the new root.

import { serverTime } from './api.js';
import { rotationBand } from './charts.js';
import { $, answer, fill } from './dom.js';
import { seen } from './live.js';
import { count, date, duration, plural } from './words.js';

export function drawRotation() {
  const rotation = seen.status?.data?.Rotation;
  $('rotation').hidden = !rotation;
  if (!rotation) return;
  const { Services: services, Moved: moved } = rotation;
  const movedAt = Date.parse(rotation.MovedAt), expires = Date.parse(rotation.LastLeafExpiresAt), now = serverTime();
  const removed = rotation.OldRootRemovedAt ? Date.parse(rotation.OldRootRemovedAt) : expires;
  const left = movedAt > now ? `about ${duration(movedAt - now)} left` : `the rest by ${date(expires)}`;
  const share = (number) => (services ? number / services : 1);
  fill('rotation',
    answer(`${Math.floor(100 * share(moved))} %`, `${count(moved)} of ${plural(services, 'service')} moved`,
      rotation.Unknown ? 'some holders are unknown' : moved < services && left),
    rotationBand([
      ['New root active', Date.parse(rotation.StartedAt), 3],
      ['Services moved', movedAt, 45],
      ['Old leaves expired', Math.max(movedAt, expires), 63],
      ['Old root removed', Math.max(movedAt, expires, removed), 82],
    ], curve(rotation.Progress).map(({ At, Moved }) => [Date.parse(At), share(Moved)]), now));
}

/** Points of the same second would make steps, so only the last one is drawn. */
const curve = (points) => points.filter(({ At }, i) => points[i + 1]?.At !== At);
