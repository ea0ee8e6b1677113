"""Due maintenance steps, and when leaves are renewed."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from caserver.server.holders.reissue import renew_window
from caserver.server.raft.ports import Leadership
from caserver.server.replication.selectors import epoch, leader_of, roots_index
from caserver.server.state.machine.expiry import kept_until, may_prune
from caserver.server.state.stored.commands import AbortChange, BeginChange, EndCleanup, ExpireLeaves, PruneRoots
from caserver.server.state.stored.model import (
    HOUR,
    REQUEST_IDS_KEPT,
    REQUEST_IDS_MIN,
    CAState,
    Effective,
    Index,
    RequestRecord,
)
from caserver.server.state.views.lifecycle import IDLE, CleanUp, Expire, Prune, due, next_due, renew_at, rotation_at
from tests.testkit.builders.states import (
    DAY,
    NOW,
    ROOT_IDS,
    YEARS,
    applied,
    bootstrapped,
    initialized,
    issue,
    new_root,
    rotated,
    stored,
)

OLD, NEW = ROOT_IDS[:2]
LEADERSHIP = Leadership(node="a", leader="b", term=3, is_leader=False)


def quiet(state: CAState) -> CAState:
    """Return the state without request IDs, whose expiry would be due first."""
    return replace(state, requests=type(state.requests)())


def test_nothing_is_due_in_an_empty_state():
    assert due(CAState(), NOW) is None
    assert next_due(CAState(), NOW) == IDLE


def test_a_pending_cleanup_comes_first():
    state = quiet(rotated(initialized(), NEW, cleanup_not_before=NOW + 10))

    assert due(state, NOW + 9) is None
    assert next_due(state, NOW) == 10
    found = due(state, NOW + 30 * DAY)
    assert isinstance(found, CleanUp)
    assert found.cleanup.root_id == OLD
    assert isinstance(
        due(applied(state, EndCleanup(NOW, found.cleanup.root_id, found.cleanup.epoch)), NOW + 30 * DAY), Prune
    )


def test_a_root_is_pruned_when_it_is_no_longer_needed():
    state = quiet(rotated(initialized(leaf_ttl=72 * HOUR), NEW))
    last = NOW + 2 * 72 * HOUR

    assert due(state, last) is None
    assert due(state, last + 1) == Prune((state.roots[0].id,))
    assert next_due(state, last - 9) == 10
    assert due(applied(state, PruneRoots(last + 1, state.ca_epoch, (state.roots[0].id,))), last + 1) is None


def test_pruning_waits_for_a_change_in_progress():
    state = quiet(rotated(initialized(), NEW))
    assert state.configuration is not None
    busy = applied(state, BeginChange("r", NOW, state.configuration.modify_index, state.ca_epoch, stored()))

    assert due(busy, NOW + 30 * DAY) is None
    assert next_due(busy, NOW + 30 * DAY) == IDLE
    assert isinstance(due(applied(busy, AbortChange("r", NOW + 30 * DAY, "")), NOW + 30 * DAY), Prune)


def test_a_root_is_kept_for_the_longest_lifetime_and_the_last_leaf():
    state = initialized(leaf_ttl=HOUR)
    active = state.roots[0]
    out = replace(active, active=False, rotated_out_at=NOW)

    assert kept_until(active) is None
    assert not may_prune(active, NOW + 10**9)
    assert kept_until(out) == NOW + 2 * HOUR
    assert kept_until(replace(out, leaf_not_after_max=NOW + DAY)) == NOW + DAY
    assert may_prune(out, NOW + 2 * HOUR + 1)
    assert not may_prune(out, NOW + 2 * HOUR)


@pytest.mark.parametrize(
    ("period", "former_ttl", "expected"),
    [
        (90 * DAY, None, 90 * DAY),
        (90 * DAY, 3 * DAY, 90 * DAY),
        (HOUR, 3 * DAY, 6 * DAY + 1),  # the former root is removed first
        (100 * 365 * DAY, None, YEARS - (YEARS + 300) // 3),
        (HOUR, 365 * 5 * DAY, YEARS - (YEARS + 300) // 3),  # leaves lived much longer before
    ],
)
def test_automatic_rotations(period: int, former_ttl: int | None, expected: int):
    effective = Effective(auto_rotate=True, rotation_period=period)
    state = rotated(bootstrapped(replace(stored(), effective=effective)), NEW)
    if former_ttl is not None:
        former = replace(new_root(OLD), active=False, rotated_out_at=NOW, leaf_ttl_max=former_ttl)
        state = replace(state, roots=(former, *state.roots))

    assert rotation_at(state, NOW) == NOW + expected


def test_only_a_generated_root_is_rotated_automatically():
    automatic = replace(stored(), effective=Effective(auto_rotate=True))
    generated = rotated(bootstrapped(automatic), NEW)
    own = replace(generated, roots=tuple(replace(root, own=True) for root in generated.roots))

    assert rotation_at(CAState(), NOW) is None
    assert rotation_at(initialized(), NOW) is None
    assert rotation_at(rotated(bootstrapped(automatic), NEW, sealed_key=None), NOW) is None  # in Vault
    assert (rotation_at(generated, NOW) is None, rotation_at(own, NOW)) == (False, None)


def test_leaves_expire_by_the_hour():
    state = quiet(applied(initialized(), issue(initialized(), "web", not_after=NOW + 10)))

    assert due(state, NOW + HOUR - 1) is None
    assert due(state, NOW + HOUR) == Expire()
    assert next_due(state, NOW + HOUR - 5) == 5
    assert due(applied(state, ExpireLeaves(NOW + HOUR)), NOW + HOUR) is None


def test_request_ids_expire_if_there_are_many_later_ones():
    few = initialized()
    records = {f"r{number}": RequestRecord(NOW, Index(100 + number), "configured") for number in range(REQUEST_IDS_MIN)}
    state = replace(few, requests=few.requests.update(records))

    assert due(few, NOW + REQUEST_IDS_KEPT + 1) is None
    assert due(state, NOW + REQUEST_IDS_KEPT) is None
    assert next_due(state, NOW) == REQUEST_IDS_KEPT + 1
    assert due(state, NOW + REQUEST_IDS_KEPT + 1) == Expire()
    assert due(applied(state, ExpireLeaves(NOW + REQUEST_IDS_KEPT + 1)), NOW + DAY) is None


@pytest.mark.parametrize("advance", [0, 5, 600, HOUR, 3 * DAY, 7 * DAY])
def test_after_the_returned_wait_something_is_due_or_the_state_is_idle(advance: int):
    state = rotated(
        applied(initialized(), issue(initialized(), "web", not_after=NOW + HOUR)), NEW, cleanup_not_before=NOW
    )
    now = NOW + advance
    wait = next_due(state, now)

    assert (due(state, now) is not None) == (wait == 0)
    assert wait == IDLE or due(state, now + int(wait)) is not None


def test_renewals_are_spread_according_to_the_csr_limit():
    state = initialized()

    def limited(rate: float) -> CAState:
        assert state.configuration is not None
        changed = replace(state.configuration.stored, effective=Effective(csr_max_per_second=rate))
        return replace(state, configuration=replace(state.configuration, stored=changed))

    assert renew_window(limited(2.0), 200) == 200.0  # half the limit
    assert renew_window(limited(50.0), 200) == 30.0
    assert renew_window(limited(0.0), 200) == 30.0
    assert renew_window(CAState(), 0) == 30.0


def test_leaves_renew_between_60_and_90_percent_of_their_life():
    assert renew_at(1000, 2000, 0.0, now=1060) == pytest.approx(1600)
    assert renew_at(1000, 2000, 0.5, now=1060) == pytest.approx(1750)
    assert renew_at(1000, 2000, 1.0, now=1060) == pytest.approx(1900)


def test_a_short_lived_leaf_is_not_renewed_at_once():
    assert renew_at(1000, 1080, 0.0, now=1060.5) == pytest.approx(1065.5)


def test_selectors():
    state = bootstrapped()

    assert (roots_index(state, LEADERSHIP), epoch(state, LEADERSHIP), leader_of(state, LEADERSHIP)) == (1, 0, "b")
