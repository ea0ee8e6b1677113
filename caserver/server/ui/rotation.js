// Section "Rotation": services moving to the new root.

import { serverTime } from './api.js';
import { rotationBand } from './charts.js';
import { $, answer, fill, h } from './dom.js';
import { isRevoking, seen } from './live.js';
import { partnersInRotation } from './partners.js';
import { MINUTE, count, date, duration, plural } from './words.js';

export function drawRotation() {
  const rotation = !isRevoking() && seen.status?.data?.Rotation;
  $('rotation').hidden = !rotation;
  if (!rotation) return;
  const { Services: services, Moved: moved } = rotation, isDone = moved >= services, now = serverTime();
  const due = Date.parse(rotation.MovedAt), expires = Date.parse(rotation.LastLeafExpiresAt);
  const removed = rotation.OldRootRemovedAt ? Date.parse(rotation.OldRootRemovedAt) : expires;
  // The answer may be half a minute old. Services that have missed their forecast are left until their leaves expire.
  const isLate = !isDone && due <= now, movedAt = isLate ? Math.max(expires, now + MINUTE) : due;
  const isStuck = seen.status.data.Problems?.some(({ IsFailing, IsBehind }) => IsFailing && IsBehind);
  const left = isStuck ? 'waits for a failing holder' : isLate ? `the rest by ${date(expires)}` : `about ${duration(due - now)} left`;
  const share = (number) => (services ? number / services : 1);
  const points = (isWanted) => rotation.Progress.filter(isWanted).map(({ At, Moved }) => [Date.parse(At), share(Moved)]);
  const partners = partnersInRotation();
  fill('rotation',
    answer(`${Math.floor(100 * share(moved))} %`, `${count(moved)} of ${plural(services, 'service')} moved`,
      rotation.Unknown ? 'some holders are unknown' : !isDone && left),
    [rotationBand([
      ['New root active', Date.parse(rotation.StartedAt), 3],
      [isDone ? 'Services moved' : 'Expected to move', movedAt, 45],
      ['Old leaves expire', Math.max(movedAt, expires), 63],
      ['Old root is removed', Math.max(movedAt, expires, removed), 82],
    ], isLate ? [[movedAt, 1]] : points(({ Moved }) => Moved > moved), points(({ Moved }) => Moved <= moved), now),
    partners && h('div', { class: 'note' }, partners)]);
}
