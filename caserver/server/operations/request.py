"""The declaration of an operation: its request, its answer, and errors as they travel between servers."""

from __future__ import annotations

from collections.abc import Callable
from enum import Enum, auto
from typing import Any, ClassVar, get_args

import msgspec
from msgspec import UNSET, UnsetType

from caserver.common.former_sentences.errors import with_derived_code
from caserver.errors import CaserverError, RateLimited, from_kind, known_code
from caserver.server.acl.permissions import Permission
from caserver.server.state.stored.level_numbers import FIRST_LEVEL

# Seconds for one attempt.
PEER_TIMEOUT = 1.0  # a read at another server, which must not delay the caller
READ_TIMEOUT = 5.0
STEP_TIMEOUT = 10.0  # one command through the log
ACL_TIMEOUT = 15.0  # a write that is decided again when others change the same thing
CHANGE_TIMEOUT = 120.0  # covers an RSA-4096 key and a slow provider


class Answer(msgspec.Struct, frozen=True, tag=True, forbid_unknown_fields=True):
    """Base of all answers."""


class Signs(Enum):
    """What an operation signs.

    Such an operation has no request ID, because a repetition only signs again. A late answer is dropped, and the audit trail
    gets a line for each signature.
    """

    LEAVES = auto()  # the request has their number in ``size``
    TOKEN = auto()


class Writes(Enum):
    """The effect of an operation on the state, and its protection against a repeated request.

    All but the first two are writes: they take the way in ``authority.writes``.
    """

    NOTHING = auto()
    LEDGER = auto()  # it only records the leaves that it signs; a repetition wastes serial numbers
    ONCE = auto()  # the state records the request ID, and a repetition gets the result of the first attempt
    LOGIN = auto()  # like ONCE, but so frequent that the lease of the leader replaces the barrier
    IDEMPOTENT = auto()  # the released commands record no request ID; a repetition finds that nothing is left to do


class Operation[AnswerT: Answer](msgspec.Struct, frozen=True):
    """How the servers treat one type of request."""

    answer: type[AnswerT]
    permission: Permission | None  # of the caller; None: everybody may
    timeout: float  # seconds for one attempt
    writes: Writes
    is_write: bool  # follows from ``writes``
    keep_unknown: bool  # report an unknown outcome even if a retry is refused: the first attempt may be the cause
    anywhere: bool  # every server executes it, not only the leader
    level: int  # of the cluster; below it the request is refused
    signs: Signs | None


class Request[AnswerT: Answer](msgspec.Struct, frozen=True, tag=True, forbid_unknown_fields=True):
    """Base of all requests; the type parameter is the type of the answer."""

    operation: ClassVar[Operation[Any]]

    @property
    def size(self) -> int:
        """Number of leaves."""
        return 0


def operation[RequestT: Request[Any]](
    permission: Permission | None,
    timeout: float,
    *,
    writes: Writes,
    keep_unknown: bool = True,
    anywhere: bool = False,
    level: int = FIRST_LEVEL,
    signs: Signs | None = None,
) -> Callable[[type[RequestT]], type[RequestT]]:
    """Declare a request class as an operation; the arguments are the members of ``Operation``.

    ``writes`` has no default, so that no write is taken for a read. ``keep_unknown`` applies only to writes.
    """
    is_write = writes not in {Writes.NOTHING, Writes.LEDGER}

    def declare(request: type[RequestT]) -> type[RequestT]:
        (answer,) = get_args(request.__orig_bases__[0])  # type: ignore[attr-defined]  # Request[answer]
        request.operation = Operation(
            answer, permission, timeout, writes, is_write, is_write and keep_unknown, anywhere, level, signs
        )
        return request

    return declare


class Failure(Answer, frozen=True):
    """An error as it travels between servers, or as the result for one leaf of several."""

    kind: str  # class name in ``caserver.errors``
    detail: str
    retry_after: float | None = None  # seconds, with RateLimited
    code: str | UnsetType = UNSET  # travels from level 5 on, like the values
    values: dict[str, str] | UnsetType = UNSET

    @classmethod
    def of(cls, error: CaserverError) -> Failure:
        """Return the failure that carries ``error``."""
        retry_after = error.retry_after if isinstance(error, RateLimited) else None
        return cls(error.kind, error.detail, retry_after, error.code.value, dict(error.values) or UNSET)

    def without_code(self) -> Failure:
        """Return the failure as servers below level 5 read it."""
        return Failure(self.kind, self.detail, self.retry_after)

    @property
    def error(self) -> CaserverError:
        """The error as the other server raised it."""
        error = from_kind(self.kind, self.detail)
        if isinstance(error, RateLimited) and self.retry_after is not None:
            error.retry_after = self.retry_after
        values = self.values or {}
        if code := known_code(self.code or "", values):
            return error.with_code(code, **values)
        return with_derived_code(error)
