"""The result of a command: applied, or refused with a reason. Every server computes the same one."""

from __future__ import annotations

from enum import StrEnum

from caserver.server.state.stored.model import Index, LeafBatch, RequestRecord
from caserver.server.state.stored.value import Value


class Reason(StrEnum):
    """Why apply refused a command."""

    ALREADY_INITIALIZED = "already initialized"
    NOT_INITIALIZED = "not initialized"
    STALE_INDEX = "decided on a stale index"
    STALE_EPOCH = "decided on a stale CA epoch"
    CHANGE_IN_PROGRESS = "another change is in progress"
    NO_SUCH_CHANGE = "no such change is in progress"
    NO_SUCH_ROOT = "no such root"
    ROOT_NOT_ACTIVE = "the root is not active"
    ROOT_STILL_NEEDED = "the root is still needed"
    NO_SUCH_TOKEN = "no such token"  # noqa: S105 - a sentence
    NO_SUCH_POLICY = "no such policy"
    NO_SUCH_LOGIN = "no such auth method, binding rule or host"
    DUPLICATE_REQUEST = "the request was already applied"
    RESTORE_IN_PROGRESS = "another restore is in progress"
    NO_SUCH_RESTORE = "no such restore is in progress"
    INVALID = "the command is not valid"


class Applied(Value, frozen=True):
    """The command took effect."""

    index: Index
    batch: LeafBatch | None = None  # of IssueLeaves, as it was recorded
    number: int = 0  # of the batch in its hour


class Refused(Value, frozen=True):
    """The command changed nothing, on any server."""

    reason: Reason
    detail: str = ""
    record: RequestRecord | None = None  # with DUPLICATE_REQUEST: the first result


Result = Applied | Refused
