"""Live services: counted from the ledger, and followed while it changes."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from immutables import Map

from caserver.server.state.machine.apply import apply
from caserver.server.state.stored.commands import ExpireLeaves, RecordSerials
from caserver.server.state.stored.model import HOUR, CAState
from caserver.server.state.views.live_services import LiveServices
from tests.testkit.builders.states import NOW, ROOT_IDS, applied, fitting, initialized, issue, rotated

NEW = ROOT_IDS[1]


def followed(*states: CAState, now: int = NOW) -> LiveServices:
    found = LiveServices()
    for state in states:
        for _ in found.follow(state, now):
            pass
    return found


def shown(found: LiveServices) -> dict[str, tuple[int, str, int]]:
    """Return number of leaves, root of the newest, and its index, by service."""
    return {name: (each.count, each.newest.root_id, each.newest.index) for name, each in found.by_name.items()}


def test_a_service_has_the_root_of_its_newest_leaf():
    before = applied(initialized(), issue(initialized(), "web", "db"))
    after = rotated(before, NEW, at=NOW + 100)
    after = applied(after, issue(after, "web", at=NOW + 110), issue(after, "web", at=NOW + 120))
    found = followed(after).by_name

    assert {name: (each.count, each.newest.root_id) for name, each in found.items()} == {
        "web": (3, NEW),
        "db": (1, ROOT_IDS[0]),
    }


def test_a_leaf_counts_once_it_has_a_serial_number():
    state = initialized()
    recorded = applied(state, issue(state, "web", "db", serial=None))
    hour = (NOW + 72 * HOUR) // HOUR
    signed = applied(recorded, RecordSerials(NOW, (((hour, 0, 1), 5),), recorded.restored_index))

    assert not followed(recorded).by_name
    assert set(followed(recorded, signed).by_name) == {"db"}
    assert set(followed(recorded, signed, now=NOW + HOUR).by_name) == {"db"}


def test_a_leaf_counts_if_its_serial_number_arrives_after_further_leaves():
    state = initialized()
    recorded = applied(state, issue(state, "db", serial=None))
    waiting = applied(recorded, issue(recorded, "web"))
    hour = (NOW + 72 * HOUR) // HOUR
    signed = applied(waiting, RecordSerials(NOW, (((hour, 0, 0), 5),), waiting.restored_index))

    assert set(followed(recorded, waiting, signed).by_name) == {"db", "web"}


def test_expired_leaves_are_gone():
    state = initialized()
    state = applied(state, issue(state, "old", not_after=NOW + HOUR - 1), issue(state, "web"))
    later = applied(state, ExpireLeaves(NOW + HOUR))

    assert set(followed(state).by_name) == {"old", "web"}
    assert set(followed(state, later).by_name) == {"web"}


def test_an_hour_that_was_removed_and_filled_again_is_counted_anew():
    state = initialized()
    before = applied(state, issue(state, "old", not_after=NOW + 1))
    after = applied(before, ExpireLeaves(NOW + HOUR))
    after = applied(after, issue(after, "web", not_after=NOW + 1))  # by a leader whose clock is an hour behind

    assert set(followed(before, after).by_name) == {"web"}


@pytest.mark.slow
@settings(max_examples=150)
@given(st.data())
def test_following_equals_counting_anew(data: st.DataObject):
    state, found = initialized(leaves_max=data.draw(st.sampled_from([20, 100_000]))), LiveServices()
    for _ in range(data.draw(st.integers(1, 25))):
        state, _ = apply(state, data.draw(fitting(state)))
        if data.draw(st.booleans()):
            for _ in found.follow(state, 0):
                pass
    for _ in found.follow(state, 0):
        pass

    assert shown(found) == shown(followed(state, now=0))
    assert found.by_name or not any(None not in batch.serials for batch in batches(state))


def batches(state: CAState):
    return [batch for within in state.ledger.hours.values() for batch in Map(within.batches).values()]
