"""The stored form of commands and states: round trips, refusals, small lines."""

from __future__ import annotations

import gc
import json
from math import nan
from typing import get_args

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from caserver.errors import Corrupt
from caserver.server.state.machine.codec import decode_command, decode_state, encode_command, encode_state, with_lines
from caserver.server.state.stored.acl import ACLState
from caserver.server.state.stored.commands import (
    Command,
    ExpireLeaves,
    IssueLeaves,
    RestoreChunk,
    SetConfiguration,
    SetToken,
)
from caserver.server.state.stored.model import HOUR, CAState, Effective, Index, LeafBatch, RootID
from tests.testkit.builders import acl_states, states
from tests.testkit.builders.fleets import with_fleet
from tests.testkit.builders.states import NOW, ROOT_IDS, applied, initialized, issue, rotated

GOLDEN_BATCH = (
    '6 ["IssueLeaves",1800000000,1,["0a:0a",1799999940,1800259200,["web","dé"],'
    "[85070591730234615865843651857942052864,null],0,0]]"
).encode()


def test_every_command_survives_a_round_trip():
    seen = set[type[Command]]()
    for one_type in states.COMMANDS:

        @given(one_type)
        @settings(max_examples=20)
        def survives(command: Command) -> None:
            assert decode_command(encode_command(command)) == command
            seen.add(type(command))

        survives()

    assert seen == set(get_args(Command))


def test_the_stored_form_of_a_leaf_batch_is_fixed():
    batch = LeafBatch(RootID("0a:0a"), NOW - 60, NOW + 72 * HOUR, ("web", "dé"), (2**126, None))
    command = IssueLeaves(NOW, 1, batch)

    assert encode_command(command) == GOLDEN_BATCH
    assert decode_command(GOLDEN_BATCH) == command


@pytest.mark.parametrize(
    "body",
    [
        b"",
        b"\xff",
        b'"\xff"',
        b"null",
        b"[]",
        b"{}",
        b'["ExpireLeaves"]',
        b'["ExpireLeaves","x"]',
        b'["ExpireLeaves",true]',
        b'["ExpireLeaves",1.5]',
        b'["ExpireLeaves",1,2]',
        b'["PaintItBlack",1]',
        b'["IssueLeaves",1,1,["r",1,2,[3],[4]]]',
        b'["IssueLeaves",1,1,7]',
        b'["IssueLeaves",1,1,["r",1,2,["s"],[' + b"9" * 5000 + b"]]]",
        b'["Reseal",1,1,[["x","no base64"]]]',
        b'["SetACLMode","r",1,[true,false,"more"]]',
        b"[" * 100_000,
    ],
)
def test_a_damaged_command_is_corrupt(body: bytes):
    with pytest.raises(Corrupt):
        decode_command(b"6 " + body)


@pytest.mark.parametrize("data", [b"", b'["expire_leaves",1,{"at":1}]', b'2 ["ExpireLeaves",1]'])
def test_a_command_of_another_version_names_the_remedy(data: bytes):
    with pytest.raises(Corrupt, match="run the caserver version that wrote it"):
        decode_command(data)


@pytest.mark.parametrize(
    "command",
    [
        ExpireLeaves(1.5),  # type: ignore[arg-type]
        ExpireLeaves(True),
        IssueLeaves(NOW, 1, LeafBatch(RootID("r"), NOW, NOW + 0.5, ("s",), (1,))),  # type: ignore[arg-type]
        IssueLeaves(NOW, 1, LeafBatch(RootID("r"), NOW, NOW, ("\ud800",), (1,))),
        IssueLeaves(NOW, 1, LeafBatch(RootID("r"), NOW, NOW, ("s",), (10**5000,))),
        SetConfiguration("r", NOW, Index(0), 0, replace(states.stored(), effective=Effective(csr_max_per_second=nan))),
    ],
)
def test_a_command_that_no_server_could_read_is_refused_before_it_is_replicated(command: Command):
    with pytest.raises(ValueError, match="cannot be replicated"):
        encode_command(command)


def full_state(leaves: int) -> CAState:
    state = rotated(initialized(), ROOT_IDS[1], cleanup_not_before=NOW)
    services = [f"s{n}" for n in range(leaves)]
    batches = [services[start : start + 1 + start % 60] for start in range(0, leaves, 60)]
    return applied(
        state, *(issue(state, *batch, not_after=NOW + HOUR * (1 + n % 2)) for n, batch in enumerate(batches))
    )


def test_a_state_survives_a_round_trip_in_small_lines():
    state = full_state(3500)
    lines = list(encode_state(state))

    assert decode_state(b"".join(lines)) == state
    assert max(map(len, lines)) < 200_000


def test_emptied_hours_survive():
    state = initialized(leaves_max=1)
    state = applied(state, issue(state, "a", not_after=NOW + HOUR), issue(state, "b"))

    assert decode_state(b"".join(encode_state(state))) == state


@pytest.mark.parametrize("cut", [1, 50, 1000])
def test_an_incomplete_snapshot_is_corrupt(cut: int):
    data = b"".join(encode_state(full_state(20)))

    with pytest.raises(Corrupt, match="cut short"):
        decode_state(data[:-cut])


def test_a_snapshot_that_lacks_its_last_line_is_corrupt():
    *lines, _ = encode_state(full_state(20))

    with pytest.raises(Corrupt, match="cut short"):
        decode_state(b"".join(lines))


@pytest.mark.parametrize("data", [b"", b"\n", b'["caserver-state",7]\n', b"\x80\x02pickle\n\n\n\n"])
def test_other_bytes_are_no_snapshot(data: bytes):
    with pytest.raises(Corrupt):
        decode_state(data)


@pytest.mark.parametrize("first", [b'["caserver-state",2,100000]', b'["caserver-state",3]'])
def test_a_snapshot_of_another_version_names_the_remedy(first: bytes):
    data = b"".join(encode_state(CAState())).replace(b'["caserver-state",7]', first)

    with pytest.raises(Corrupt, match="run the caserver version that wrote it"):
        decode_state(data)


def test_a_line_of_unknown_kind_is_corrupt():
    data = b"".join(encode_state(CAState())).replace(b'["Tokens",', b'["Misuses",')

    with pytest.raises(Corrupt, match="Misuses"):
        decode_state(data)


def test_snapshots_are_json_lines():
    lines = b"".join(encode_state(full_state(5))).splitlines()

    assert all(json.loads(line) for line in lines)


@given(st.binary(max_size=40))
def test_random_bytes_raise_only_corrupt(data: bytes):
    for decode in (decode_command, decode_state):
        with pytest.raises(Corrupt):
            decode(b"3 " + data + b"\n")


def test_secrets_are_not_in_reprs():
    token = acl_states.token(secret_hash=b"canary")

    assert "canary" not in repr((SetToken("r", NOW, token, 0), RestoreChunk("r", NOW, 0, "canary", ())))


def test_items_that_are_not_kept_are_still_checked():
    encoded = b"".join(encode_state(CAState(acl=with_fleet(ACLState(), 3, NOW))))
    acl = decode_state(encoded, keep=lambda _: False).acl

    assert len(acl.hosts) == len(acl.tokens) == 0
    with pytest.raises(Corrupt, match="proved_in"):
        decode_state(encoded.replace(b"proved_at", b"proved_in"), keep=lambda _: False)
    assert gc.isenabled()


def test_a_partly_restored_state_has_no_next_expiry_as_in_earlier_releases():
    acl = with_fleet(ACLState(), 3, NOW)
    *lines, rest = encode_state(CAState(acl=acl))
    partly = with_lines(CAState(), filter(None, lines))

    assert (partly.acl.tokens, partly.acl.next_expiry) == (acl.tokens, None)
    assert with_lines(partly, [rest]).acl == acl
