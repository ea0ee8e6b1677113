"""Maintenance that becomes due with time, and when: pure functions of a state and an instant.

Step 5 of a rotation: clean up.

Instants are whole seconds since the epoch. ``apply`` checks the resulting command again; of a root, it checks only
``kept_until``.
"""

from __future__ import annotations

from collections.abc import Iterator

from msgspec import Struct
from msgspec.structs import replace

from caserver.server.state.machine.expiry import is_idle, kept_until, may_prune
from caserver.server.state.machine.request_ids import last_forgettable
from caserver.server.state.stored.model import (
    HOUR,
    REQUEST_IDS_KEPT,
    RESTORE_IDLE,
    CARoot,
    CAState,
    PendingCleanup,
    RootID,
)
from caserver.server.state.views.links import LAST_MINUTES, anchors_until

RENEW_PAUSE_MIN = 5.0  # seconds between two renewals of a leaf
EXPIRED_KEPT = 60  # seconds; tokens that expire one after the other are removed together
EXPIRED_AT_ONCE = 1000  # tokens; the thread of Raft does nothing else while it removes them
EXTERNAL_LEAD = 60 * 24 * HOUR  # seconds before the end of a chain below an external root; its owner may need weeks
IDLE = float(HOUR)  # seconds; longest wait between two checks of the state
_AHEAD = HOUR  # seconds; a stored instant that is further ahead than expected comes from a wrong clock
_RENEW_FROM, _RENEW_UNTIL = 0.6, 0.9  # share of a leaf's life


class CleanUp(Struct, frozen=True):
    """Do a pending cleanup, then propose ``EndCleanup``."""

    cleanup: PendingCleanup


class Prune(Struct, frozen=True):
    """Propose ``PruneRoots`` for these roots."""

    root_ids: tuple[RootID, ...]


class Expire(Struct, frozen=True):
    """Propose ``ExpireLeaves``."""


class GiveUpRestore(Struct, frozen=True):
    """Propose ``RestoreAbort`` for an idle restore; its server has died."""

    request_id: str


Due = CleanUp | Prune | Expire | GiveUpRestore


def due(state: CAState, now: int) -> Due | None:
    """Return the next maintenance step, or None. Pruning waits for a change in progress."""
    if state.restoring is not None and is_idle(state.restoring, now):
        return GiveUpRestore(state.restoring.request_id)
    for cleanup in state.cleanups:
        if now >= _cleanup_at(cleanup, now):
            return CleanUp(cleanup)
    prunable = tuple(root_id for root_id, last in listed_until(state, now).items() if now > last)
    if prunable and state.change is None:
        return Prune(prunable)
    return Expire() if any(instant <= now for instant in _expiries(state)) else None


def next_due(state: CAState, now: int) -> float:
    """Return the seconds until the next step may be due, at most ``IDLE``."""
    instants = [_cleanup_at(cleanup, now) for cleanup in state.cleanups]
    if state.restoring is not None:
        instants.append(now if is_idle(state.restoring, now) else state.restoring.at + RESTORE_IDLE)
    if state.change is None:
        instants += [last + 1 for last in listed_until(state, now).values()]
    instants += _expiries(state)
    return max(0.0, min([float(instant - now) for instant in instants] + [IDLE]))


def _cleanup_at(cleanup: PendingCleanup, now: int) -> int:
    return now if cleanup.not_before > now + _AHEAD else cleanup.not_before


def with_plausible_times(state: CAState, now: int) -> CAState:
    """Return the state without the instants in its roots that only a clock ahead can have written."""
    active = state.active_root
    return replace(state, roots=tuple(_plausible(root, active, now) for root in state.roots)) if active else state


def _plausible(root: CARoot, active: CARoot, now: int) -> CARoot:
    if root.rotated_out_at is not None and root.rotated_out_at > now + _AHEAD:
        root = replace(root, rotated_out_at=min(root.rotated_out_at, active.activated_at))
    latest = now + root.leaf_ttl_max + _AHEAD
    # A root of Consul has neither key nor leaves here, and waits for leaves that Consul has yet to sign.
    if root.leaf_not_after_max > latest and (
        root.custody.signs_here or root.leaf_not_after_max // HOUR in root.live_by_hour
    ):
        ends = ((hour + 1) * HOUR for hour in root.live_by_hour if hour * HOUR <= latest)
        root = replace(root, leaf_not_after_max=max(ends, default=0))
    return root


def listed_until(state: CAState, now: int) -> dict[RootID, int]:
    """Return the last instant of each former root in the trust bundle: ``kept_until``, or later if chains end at it.

    A distrusted root also stays as long as any root that may have cross-signed it. Proxies accept its leaves until then, so
    the warning must last, and ``withdraw`` must find it.
    """
    state = with_plausible_times(state, now)
    former = [root for root in state.roots if kept_until(root) is not None]
    needed = {root.id: max(kept_until(root) or 0, anchors_until(state, root)) for root in former}
    return needed | {
        root.id: max(needed[each.id] for each in former if each is root or (each.rotated_out_at or 0) <= distrusted)
        for root in former
        if (distrusted := root.distrusted_at) is not None
    }


def pruning_instant(state: CAState, root_ids: tuple[RootID, ...], now: int) -> int:
    """Return the instant for ``PruneRoots``: ``now``, or a later one, because ``apply`` believes implausible times, too."""
    return max([now, *((kept_until(root) or 0) + 1 for root in state.roots if root.id in root_ids)])


def linked_roots(state: CAState, now: int) -> tuple[CARoot, ...]:
    """Return the roots to which a new root gets a path. The others are listed only for chains that end at them."""
    roots = with_plausible_times(state, now).roots
    return tuple(root for root in roots if root.not_before <= now and not may_prune(root, now))


def kept_because(state: CAState, root: CARoot, last: int | None, now: int) -> str:
    """Return why a root is not removed before ``last``, its instant in ``listed_until``; empty for the active root."""
    if last is None:
        return ""
    state = with_plausible_times(state, now)
    root = state.root(root.id) or root
    if last != kept_until(root):
        is_anchor = last == anchors_until(state, root)
        return "chains of newer leaves end at it" if is_anchor else "an older root may accept its leaves"
    if last == root.leaf_not_after_max:
        return "its last leaf expires then"
    return f"it stays for two leaf lifetimes: 2 x {root.leaf_ttl_max / HOUR:g}h"


def is_replaceable(state: CAState) -> bool:
    """Return whether the active root was generated by the cluster, so that the leader may replace it."""
    active = state.active_root
    return active is not None and active.custody.is_replaceable


def rotation_at(state: CAState, now: int) -> int | None:
    """Return when ``AutoRotate`` replaces the active root; None if it does not.

    That is one ``RotationPeriod`` after its activation, but not before ``kept_until`` of former roots: so leaves need no long
    chains, however short the period is. It is always early enough to leave a third of the root's lifetime.
    """
    active, configuration = state.active_root, state.configuration
    if active is None or configuration is None or not is_replaceable(state):
        return None
    effective = configuration.stored.effective
    if not effective.auto_rotate:
        return None
    former = [kept + 1 for root in with_plausible_times(state, now).roots if (kept := kept_until(root)) is not None]
    return min(latest_rotation(active), max([active.activated_at + effective.rotation_period, *former]))


def latest_rotation(root: CARoot) -> int:
    """Return when ``AutoRotate`` replaces a root at the latest: when a third of its lifetime is left."""
    return root.not_after - (root.not_after - root.not_before) // 3


def _expiries(state: CAState) -> Iterator[int]:
    """Yield the instants from which ``ExpireLeaves`` has something to remove."""
    for hour in state.ledger.hours:
        yield (hour + 1) * HOUR
    if old := last_forgettable(state.requests):  # the last one: a command for each of them would be too many
        yield old.at + REQUEST_IDS_KEPT + 1
    if state.acl.next_expiry is not None:
        yield state.acl.next_expiry + EXPIRED_KEPT


def expiry_step(state: CAState, now: int) -> int:
    """Return the instant for ``ExpireLeaves``: ``now``, or an earlier one if many tokens have expired."""
    expiring, count = state.acl.lookup.expiring, 0
    for at in sorted(each for each in expiring if each < now):
        if (count := count + len(expiring[at])) >= EXPIRED_AT_ONCE:
            return at
    return now


def renew_at(not_before: int, not_after: int, jitter: float, *, now: float, chain_ends: int | None = None) -> float:
    """Return when to renew a leaf that was received at ``now``: after 60 % of its life for jitter 0, 90 % for jitter 1.

    Leaves are backdated, so that this instant may have passed. ``RENEW_PAUSE_MIN`` prevents a renewal loop.
    ``chain_ends``: a link of the chain expires before the leaf. In its last minutes, new leaves come without it.
    """
    wanted = not_before + (not_after - not_before) * (_RENEW_FROM + (_RENEW_UNTIL - _RENEW_FROM) * jitter)
    if chain_ends is not None:
        is_late = now >= chain_ends - LAST_MINUTES  # a leader of a former release adds the link until it ends
        wanted = min(wanted, chain_ends if is_late else chain_ends - LAST_MINUTES * (0.9 - 0.7 * jitter))
    return max(wanted, now + RENEW_PAUSE_MIN)
