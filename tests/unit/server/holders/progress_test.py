"""Progress of a rotation, as any server derives it from its state."""

from __future__ import annotations

from msgspec.structs import replace

from caserver.server.holders.census import Census
from caserver.server.holders.counting import count_holders
from caserver.server.holders.progress import Progress, progress
from caserver.server.holders.receipt import Receipt
from caserver.server.holders.reissue import RENEW_WINDOW_MIN
from caserver.server.state.machine.expiry import kept_until
from caserver.server.state.machine.ledger import leaves
from caserver.server.state.stored.model import HOUR, CAState
from caserver.server.state.views.lifecycle import kept_because
from tests.testkit.builders.states import NOW, ROOT_IDS, applied, initialized, issue, rotated

OLD, NEW, NEWEST = ROOT_IDS
SERVICES = [f"s{number}" for number in range(10)]
LIFE = 72 * HOUR
ENDS = NOW + int(RENEW_WINDOW_MIN)  # of the window in which servers replace leaves


def found(state: CAState, now: int) -> Progress | None:
    """Return the progress if each service has one holder, which received all its leaves."""
    census, receipts = Census(), []
    for leaf in leaves(state.ledger):
        batch, at = leaf.batch, leaf.batch.issued_at
        receipts.append(
            Receipt(leaf.service, 1, batch.root_id, batch.index, batch.not_before, batch.not_after, "a", "", at, at)
        )
    list(count_holders(census, state, receipts, heard=(), restored_at=0, now=now))
    return progress(state, {each.service for each in receipts}, census, now, RENEW_WINDOW_MIN)


def rotating(*moved: tuple[str, int]) -> CAState:
    """Return a state after a rotation at ``NOW``, in which some services got a leaf at an instant."""
    state = initialized()
    state = rotated(applied(state, issue(state, *SERVICES)), NEW)
    return applied(state, *(issue(state, service, at=at) for service, at in moved))


def test_without_a_rotation_there_is_no_progress():
    state = initialized()

    assert found(CAState(), NOW) is None
    assert found(applied(state, issue(state, "web")), NOW) is None


def test_progress_shows_when_services_moved_and_when_the_last_one_is_expected():
    state = rotating(("s0", NOW + 3), ("s1", NOW + 3), ("s0", NOW + 4), ("s2", NOW + 9))
    seen = found(state, NOW + 10)

    assert seen is not None
    assert (seen.former.id, seen.active.id, seen.started_at) == (OLD, NEW, NOW)
    assert (seen.services, seen.moved, seen.moved_at) == (10, 3, ENDS)
    assert seen.points == ((NOW, 0), (NOW + 3, 1), (NOW + 3, 2), (NOW + 9, 3), (NOW + 10, 3), (ENDS, 10))


def test_after_the_window_services_are_expected_when_they_renew_their_leaves_themselves():
    seen = found(rotating(*((service, NOW + 5) for service in SERVICES[1:])), NOW + HOUR)

    assert seen is not None
    assert (seen.moved, seen.moved_at) == (9, NOW - 60 + (LIFE + 60) * 9 // 10)


def test_a_service_that_is_late_has_stopped_and_is_expected_until_its_leaf_expires():
    seen = found(rotating(*((service, NOW + 5) for service in SERVICES[1:])), NOW + LIFE - 60)

    assert seen is not None
    assert seen.moved_at == NOW + LIFE


def test_a_complete_rotation_shows_when_the_last_service_moved():
    seen = found(rotating(*((service, NOW + 5) for service in SERVICES)), NOW + HOUR)

    assert seen is not None
    assert (seen.moved, seen.services, seen.moved_at) == (10, 10, NOW + 5)


def test_a_rotation_ends_with_the_last_leaf_under_the_former_root():
    state = rotating()

    assert found(state, NOW + LIFE - 1) is not None
    assert found(state, NOW + LIFE) is None


def test_after_two_rotations_the_later_one_counts():
    state = rotating(("s0", NOW + 5))
    state = rotated(state, NEWEST, at=NOW + 10)
    state = applied(state, issue(state, "s1", at=NOW + 12))
    seen = found(state, NOW + 20)

    assert seen is not None
    assert (seen.former.id, seen.active.id, seen.services, seen.moved) == (NEW, NEWEST, 10, 1)


def test_a_root_without_leaves_does_not_hide_services_under_an_older_one():
    seen = found(rotated(rotating(), NEWEST, at=NOW + 10), NOW + 20)

    assert seen is not None
    assert (seen.former.id, seen.services, seen.moved, seen.ends_at) == (NEW, 10, 0, NOW + LIFE)


def test_a_return_to_the_former_root_counts_services_that_never_left_it():
    state = rotating(("s0", NOW + 5))
    state = rotated(state, OLD, at=NOW + 10)
    seen = found(state, NOW + 20)

    assert seen is not None
    assert (seen.former.id, seen.active.id, seen.services, seen.moved) == (NEW, OLD, 10, 9)
    assert seen.points[:2] == ((NOW + 10, 0), (NOW + 10, 1))


def test_there_are_at_most_60_points():
    state = rotated(applied(initialized(), issue(initialized(), *(f"s{n}" for n in range(500)))), NEW)
    state = applied(state, *(issue(state, f"s{n}", at=NOW + n) for n in range(300)))
    seen = found(state, NOW + HOUR)

    assert seen is not None
    assert len(seen.points) == 60
    assert [moved for _, moved in seen.points] == sorted(moved for _, moved in seen.points)
    assert [at for at, _ in seen.points] == sorted(at for at, _ in seen.points)


def why_kept(root):
    return kept_because(CAState(roots=(root,)), root, kept_until(root), NOW)


def test_a_root_says_why_it_is_kept():
    state = rotating()
    former, active = state.root(OLD), state.root(NEW)
    assert former is not None
    assert active is not None

    assert why_kept(active) == ""
    assert why_kept(former) == "it stays for two leaf lifetimes: 2 x 72h"
    long_lived = replace(former, leaf_not_after_max=NOW + 1000 * HOUR)
    assert (kept_until(long_lived), why_kept(long_lived)) == (
        NOW + 1000 * HOUR,
        "its last leaf expires then",
    )
