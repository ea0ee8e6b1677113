"""The state machine: apply is total, dumps are exact and canonical."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from immutables import Map
from msgspec.structs import replace

from caserver.errors import Corrupt
from caserver.server.state.machine.apply import apply
from caserver.server.state.machine.codec import decode_command, encode_command
from caserver.server.state.machine.state_machine import CAStateMachine, can_wait
from caserver.server.state.stored.commands import Command, IssueLeaves, RaiseLevel
from caserver.server.state.stored.model import CAState
from caserver.server.state.stored.results import Applied
from tests.testkit.builders import states
from tests.testkit.builders.states import (
    NOW,
    ROOT_IDS,
    initialized,
    issue,
    rotated,
)


@given(states.commands)
@settings(max_examples=150, deadline=None)
def test_apply_never_raises(command: Command):
    full = rotated(initialized(), ROOT_IDS[1], cleanup_not_before=NOW)
    for state in (CAState(), full):
        after, result = apply(state, decode_command(encode_command(command)))

        keeps_index = isinstance(command, RaiseLevel) and not state.index
        assert after.index == state.index + (isinstance(result, Applied) and not keeps_index)
        assert can_wait(result) == (isinstance(command, IssueLeaves) and isinstance(result, Applied))


def test_a_dump_has_the_state_at_its_start():
    machine = CAStateMachine(initialized())
    before = machine.state
    slices = machine.dump()
    machine.apply(machine.encode(issue(before, "web")))
    restored = CAStateMachine()

    restored.load(b"".join(slices))

    assert restored.state == before


def test_a_damaged_snapshot_keeps_the_state():
    machine = CAStateMachine(initialized())
    before = machine.state

    with pytest.raises(Corrupt):
        machine.load(b"rubbish")

    assert machine.state is before


def test_equal_states_with_different_histories_have_equal_bytes():
    state = initialized()
    one = states.applied(state, *(issue(state, f"s{n}") for n in range(50)))
    ((hour, within),) = one.ledger.hours.items()
    shuffled = Map(sorted(within.batches.items(), reverse=True))
    other = replace(one, ledger=replace(one.ledger, hours=Map({hour: replace(within, batches=shuffled)})))

    assert b"".join(CAStateMachine(one).dump()) == b"".join(CAStateMachine(other).dump())
