from __future__ import annotations

from typing import Any

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from caserver.server.raft import messages
from caserver.server.raft.messages import AppendEntries, Message, Stage, decode, encode
from caserver.server.raft.ports import KeyReport

MAX = (1 << 63) - 1
ENTRIES = [(b"\x01", 5, 2), (b"\x00\xff command", 6, 2), (b"\x00", 7, 3)]
EXAMPLES: list[Message] = [
    AppendEntries(3, 4, 4, 1, ENTRIES),
    AppendEntries(3, 4, 4, 1, []),
    messages.AppendReply(MAX, 8, success=True, reset=False),
    messages.SnapshotChunk(3, b"\x80piece", first=True, last=False),
    messages.Heartbeat(3),
    messages.VoteRequest(3, 9, 2, transfer=True),
    messages.Vote(3),
    messages.PreVoteRequest(3, 9, 2),
    messages.PreVote(3),
    messages.TimeoutNow(3),
    messages.NewerTerm(3),
    messages.ConfirmLeader(3, 17),
    messages.LeaderConfirmed(3, 17),
    messages.ServerReport(Stage.MEMBER, "ab", 1_700_000_000_000, 0, "", None),
    messages.ServerReport(Stage.EMPTY, "ab", 1, 4096, "cd", KeyReport(("aa", "bb"), ())),
]


def raw(*fields: Any) -> bytes:
    return msgspec.msgpack.encode(fields)


def entries(*given: tuple[bytes, int, int], previous: tuple[int, int] = (4, 1), term: int = 3) -> bytes:
    """An AppendEntries by hand."""
    return raw(1, term, 1, *previous, given)


@pytest.mark.parametrize("message", EXAMPLES, ids=lambda message: type(message).__name__)
def test_a_message_arrives_as_it_was_sent(message: Message) -> None:
    assert decode(encode(message)) == message


@pytest.mark.slow
@given(st.lists(st.binary(max_size=50), max_size=5), st.integers(0, MAX))
def test_any_commands_arrive_as_they_were_sent(commands: list[bytes], term: int) -> None:
    message = AppendEntries(term, 4, 4, 0, [(b"\x00" + command, 5 + at, term) for at, command in enumerate(commands)])

    assert decode(encode(message)) == message


@pytest.mark.parametrize("message", EXAMPLES, ids=lambda message: type(message).__name__)
def test_a_shortened_or_lengthened_message_is_refused(message: Message) -> None:
    payload = encode(message)
    for damaged in (*(payload[:length] for length in range(len(payload))), payload + b"\x00"):
        with pytest.raises(ValueError):
            decode(damaged)


def test_entries_made_by_hand_are_read() -> None:
    message = decode(entries((b"\x00a", 5, 2), (b"\x01", 6, 3)))

    assert isinstance(message, AppendEntries)
    assert message.entries == [(b"\x00a", 5, 2), (b"\x01", 6, 3)]


@pytest.mark.parametrize(
    "payload",
    [
        entries((b"", 5, 2)),  # no kind of command
        entries((b"\x02", 5, 2)),  # pysyncobj's membership command
        entries((b"\x03", 5, 2)),  # its version command
        entries((b"\x00", 5, 2), (b"\x00", 6, 1)),  # the term goes back
        entries((b"\x00", 5, 0)),  # a lower term than that of the previous entry
        entries((b"\x00", 5, 9)),  # a later term than the leader's
        entries(previous=(4, 4)),
        entries((b"\x00", 6, 2)),  # a gap
        entries((b"\x00", 5, 2), (b"\x00", 5, 2)),
    ],
)
def test_entries_that_cannot_follow_each_other_are_refused(payload: bytes) -> None:
    with pytest.raises(ValueError, match="entries"):
        decode(payload)


@pytest.mark.parametrize(
    "payload",
    [
        raw(6),  # without its term
        raw(6, 3, 3),
        raw(6, -1),
        raw(6, 1 << 63),
        raw(6, 1.0),
        raw(6, True),
        raw(6, "3"),
        raw(6, None),
        raw(5, 1, 1, 1, 1),  # 1 is not true
        raw(3, 1, "text", True, True),
        raw(0, "a later stage", "ab", 1, 0, "", None),
        raw(0, "member", "x" * 1000, 1, 0, "", None),
        raw(0, "member", "ab", 1, 0, "", [["aa"] * 100, []]),
        raw(99, 1),
        raw("apply_command", 1),
        raw(),
        b"",
        msgspec.msgpack.encode({"type": "response_vote", "term": 3}),
        b'{"type":"response_vote","term":3}',
        b"\x91" * 100_000,
        b"\x80\x04\x95\x00.",  # a pickle
    ],
)
def test_anything_else_is_refused(payload: bytes) -> None:
    with pytest.raises(ValueError):
        decode(payload)


@given(st.binary(max_size=200))
def test_no_bytes_raise_anything_but_value_error(payload: bytes) -> None:
    try:
        decode(payload)
    except ValueError:
        return


def test_errors_do_not_repeat_commands() -> None:
    for payload in (entries((b"hunter2", 5, 2)), raw(1, 3, 1, 4, 1, [["hunter2", 5, 2]]), raw(6, "hunter2")):
        with pytest.raises(ValueError) as caught:
            decode(payload)
        assert "hunter2" not in str(caught.value)
