"""Entries of the Raft log. The first byte of a command tells whether it is for the state machine or for the log itself."""

from __future__ import annotations

import msgspec

from caserver.errors import Corrupt
from caserver.server.internode.addresses import ServerAddress

Entry = tuple[bytes, int, int]  # command, index, term; a plain tuple because pysyncobj compares and unpacks it

FIRST_INDEX = 1  # of the empty entry that pysyncobj puts into a new log
COMMAND = b"\x00"  # a command of the state machine follows
CONTROL = b"\x01"  # alone: the empty entry of a new leader; otherwise a Promotion follows
LIST = CONTROL + b"L"  # a Configuration follows


class Promotion(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """Control entry that makes a learner a voter."""

    peer: str
    run_id: str  # a learner that lost its disk again since then has another one


class Removal(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """The latest removal of a name. It concerns a server that got its vote before ``index``, and the process ``run_id``."""

    index: int
    address: ServerAddress | None
    run_id: str  # it may have had no vote


class Configuration(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Control entry with the whole list of servers, from cluster level 2 on. The newest one in a log is in force there."""

    index: int  # of the entry that introduced it; 0 for the list that the generation began with
    servers: dict[str, ServerAddress | None]
    removed: dict[str, Removal] = {}  # also names that were added again


def control(content: Promotion | Configuration | None) -> bytes:
    """Return the command of a control entry."""
    kind = LIST if isinstance(content, Configuration) else CONTROL
    return kind if content is None else kind + msgspec.msgpack.encode(content)


def control_in(command: bytes, index: int) -> Promotion | Configuration:
    """Return the content of a control entry that is not empty; Corrupt if it cannot be read."""
    try:
        if command.startswith(LIST):
            return msgspec.msgpack.decode(command[len(LIST) :], type=Configuration)
        return msgspec.msgpack.decode(command[len(CONTROL) :], type=Promotion)
    except ValueError as exc:
        raise Corrupt(f"entry {index} is a control entry of a later release; upgrade caserver on this server") from exc
