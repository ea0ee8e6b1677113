"""The work of the garbage collector does not grow with the state."""

import gc
import weakref

import pytest
from msgspec.structs import replace

from caserver.server.state.machine.codec import decode_state, encode_state
from caserver.server.state.machine.state_machine import CAStateMachine
from tests.testkit.builders.fleets import with_fleet
from tests.testkit.builders.states import NOW, applied, initialized, issue, restores


def fleet(size=3000):
    state = initialized()
    return replace(state, acl=with_fleet(state.acl, size, NOW))


def visited(state):
    """Count the nodes of maps in ``state`` that a collection visits."""
    found, count = [state], 0
    while found:
        each = found.pop()
        count += gc.is_tracked(each) and type(each).__name__.startswith("map_")
        found += [part for part in gc.get_referents(each) if not isinstance(part, type)]
    return count


def test_a_loaded_state_is_hidden():
    state = fleet()
    loaded = decode_state(b"".join(encode_state(state)))

    assert loaded == state
    assert visited(state) > 3000
    assert visited(loaded) == 0


def test_a_state_is_hidden_while_it_is_restored():
    *pieces, _ = restores(fleet(30))

    assert visited(applied(initialized(), *pieces).restoring.state) == 0


@pytest.mark.slow
def test_a_state_that_commands_have_changed_is_hidden():
    machine = CAStateMachine(fleet())
    for _ in range(300):
        machine.apply(machine.encode(issue(machine.state, "web")))

    assert visited(machine.state) < 100


@pytest.mark.slow
def test_a_hidden_state_is_freed():
    state = decode_state(b"".join(encode_state(fleet())))
    hosts = weakref.ref(state.acl.hosts)
    del state

    assert hosts() is None
