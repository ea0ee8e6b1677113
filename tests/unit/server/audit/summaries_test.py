"""The words for a change."""

from __future__ import annotations

import pytest

from caserver.server.audit.changes import ROUTINE
from caserver.server.audit.summaries import Summary, summary, summary_of_peer
from caserver.server.state.machine import codec
from caserver.server.state.machine.apply import apply
from caserver.server.state.stored.commands import BeginRevocation
from caserver.server.state.stored.level_numbers import HIGHEST_LEVEL
from caserver.server.state.stored.results import Applied
from tests.testkit.judges.levels import RELEASED, recorded_runs


@pytest.mark.slow
def test_every_recorded_change_has_a_whole_summary() -> None:
    found: dict[Summary, type] = {}
    for first, steps in recorded_runs(HIGHEST_LEVEL):
        state = codec.decode_state(first.encode())
        for text, _ in steps:
            command, before = codec.decode_command(text.encode()), state
            state, result = apply(before, command)
            if isinstance(result, Applied) and not isinstance(command, ROUTINE):
                found[summary(command, before, state)] = type(command)

    nameless = [each.text for each in found if each.text.endswith(" ")]
    if HIGHEST_LEVEL == RELEASED:  # the commands of a new level are drawn anew, so any of their names may be empty
        assert all(each.endswith(" service ") for each in nameless)  # the recording has services with an empty name
    revoked = {each.text.split()[1] for each, kind in found.items() if issubclass(kind, BeginRevocation)}
    assert revoked >= {"host", "token", "service", "all"}
    assert {Summary("created the first root"), Summary("rotated the root")} <= found.keys()


def test_a_change_of_the_servers_has_a_summary_only_if_it_was_made() -> None:
    added = {"operation": "AddPeer", "peer": "ca4"}

    assert summary_of_peer(added) == Summary("added server ca4")
    assert summary_of_peer({**added, "outcome": "unknown"}) is None
