"""Below its level, a feature has no effect on the state. Otherwise two releases would compute different states."""

import pytest
from immutables import Map
from msgspec import UNSET, Struct
from msgspec.structs import replace

from caserver.server.state.machine.apply import apply
from caserver.server.state.machine.codec import encode_state
from caserver.server.state.machine.removals import ROOTS_MAX, bar_roots
from caserver.server.state.machine.restore_apply import restored_state
from caserver.server.state.stored.commands import RaiseLevel, RestoreChunk
from caserver.server.state.stored.level_numbers import HIGHEST_LEVEL, HOLDERS_LEVEL
from caserver.server.state.stored.model import CAState, LeafBatch
from caserver.server.state.stored.results import Applied, Refused
from tests.testkit.builders.examples import Examples, fields
from tests.testkit.builders.histories import members_of_level, varied_steps
from tests.testkit.builders.states import NOW, applied, held, initialized, issue, new_root

PARTS = 3  # of a recording, so that each test is short
# The codec stores these members as a line `HeldBatches`, so the recorded declarations lack them.
HELD_BATCH = {("HeldBatch", name) for name in (*LeafBatch.__struct_fields__, "holders")}


def at_level(level):
    return replace(initialized(), raised_to=level if level > 1 else UNSET)


def members_set(value, before):
    """Yield the pairs of struct and member that have bytes in ``value``, except in parts that it shares with ``before``."""
    if value is before:
        return
    if isinstance(value, Struct):
        for each in fields(type(value)):
            member = getattr(value, each.name)
            if member is not UNSET and each.name != "derived":  # that one is never stored
                yield type(value).__name__, each.encode_name
                yield from members_set(member, getattr(before, each.name, None))
    elif isinstance(value, Map):
        for key, item in value.items():
            yield from members_set(item, before.get(key) if isinstance(before, Map) else None)
    elif isinstance(value, tuple):
        for item in value:
            yield from members_set(item, None)


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize("part", range(PARTS))
@pytest.mark.parametrize("level", range(1, HIGHEST_LEVEL))
def test_no_command_sets_a_member_of_a_later_level(level, part):
    known = members_of_level(level) | (HELD_BATCH if level >= HOLDERS_LEVEL else set())

    for before, command, after in varied_steps(level, runs=slice(part, None, PARTS)):
        assert set(members_set(after, before)) - known == set(), command


def test_a_restore_at_the_first_level_has_no_rule_for_later_members():
    snapshot = replace(Examples().state(), cluster_id=initialized().cluster_id)
    # A job is put on hold at every level: no server of an older release can read a snapshot that has one.
    snapshot = replace(snapshot, revocation=replace(snapshot.revocation, job=UNSET))
    cluster = replace(Examples(10_000).state(), cluster_id=snapshot.cluster_id, raised_to=UNSET)
    later = [name for name in CAState.__struct_fields__ if ("CAState", name) not in members_of_level(1)]

    after = restored_state(cluster, snapshot, NOW)

    assert [name for name in later if getattr(after, name) != getattr(snapshot, name)] == [
        "raised_to",
        "edits",
        "trial",
    ]


@pytest.mark.parametrize("level", range(1, HIGHEST_LEVEL))
def test_a_full_memory_of_roots_sets_no_member_of_a_later_level(level):
    state = at_level(level)

    after = bar_roots(state, (new_root(f"root {number}") for number in range(ROOTS_MAX + 1)))

    assert set(members_set(after, state)) - members_of_level(level) == set()


@pytest.mark.parametrize("level", range(1, HIGHEST_LEVEL + 1))
def test_the_level_only_rises(level):
    state = at_level(level)

    for wanted in range(1, HIGHEST_LEVEL + 1):
        assert (apply(state, RaiseLevel(NOW, wanted))[0] is not state) == (wanted > level)


@pytest.mark.parametrize("line", ["caserver-state", "HeldBatches", "Rest"])
def test_a_restore_refuses_each_line_of_a_later_level(line):
    """An earlier release cannot read the line, so every server must refuse it."""
    saved = at_level(HOLDERS_LEVEL)
    saved = applied(saved, held(issue(saved, "web"), "host a"))
    (piece,) = (each.decode() for each in encode_state(saved) if each.startswith(f'["{line}"'.encode()))
    chunk = RestoreChunk("r", NOW, 0, piece, ())

    assert isinstance(apply(at_level(HOLDERS_LEVEL), chunk)[1], Applied)
    assert isinstance(apply(at_level(HOLDERS_LEVEL - 1), chunk)[1], Refused)
