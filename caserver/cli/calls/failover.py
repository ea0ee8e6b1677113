"""The clients of commands. With several servers, a command goes on at the next one when a server fails.

Every attempt of a write has the same ``Idempotency-Key``. A write that a server may have received goes to the next one only
if it cannot act twice.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from http import HTTPStatus
from typing import TYPE_CHECKING, BinaryIO

from caserver.cli.frame.failures import in_one_line
from caserver.cli.frame.waiting import monotonic
from caserver.cli.printers.output import complain
from caserver.cli.wording.printer import printer
from caserver.client.client import (
    Answer,
    Client,
    ClientError,
    ClientSettings,
    ConnectionFailed,
    NotConnected,
    UnexpectedResponse,
    new_idempotency_key,
)
from caserver.common.text.quoting import without_password
from caserver.errors import ErrorCode

if TYPE_CHECKING:
    from caserver.client.connection import Kept

_KEYS_LEVEL = 3  # from this cluster level on, every server knows the key of a write in _REPEATABLE
# Seconds; less than any pause of a command. If a machine is gone, a new connection fails after 5 s, but a kept one after 60 s.
_IDLE_MAX = 0.15
# Method and beginning of the path. Other writes answer with a new secret, or do not go through the log.
_REPEATABLE = (
    ("PUT", "/v1/connect/ca/"),
    ("PATCH", "/v1/connect/ca/"),
    ("DELETE", "/v1/acl/"),
    ("PUT", "/v1/operator/raft/peer"),
    ("DELETE", "/v1/operator/raft/peer"),
)


class OneServer(Client):
    """Calls one server, and keeps the connection of a read for the next read. Not for several threads.

    A request on a kept connection may be sent twice, so each write gets a new connection.
    """

    def __init__(self, settings: ClientSettings, reads: Kept | None = None) -> None:
        super().__init__(settings)
        self._reads = reads or _kept()

    def call(
        self,
        method: str,
        path: str,
        *,
        query: Mapping[str, str] | None = None,
        body: bytes | BinaryIO | None = None,
        into: BinaryIO | None = None,
        idempotency_key: str = "",
    ) -> Answer:
        """Like ``Client.call``."""
        self._kept = self._reads if method == "GET" else None
        return super().call(method, path, query=query, body=body, into=into, idempotency_key=idempotency_key)


def _kept() -> Kept:
    from caserver.client.connection import Kept  # noqa: PLC0415 - loads slowly, and `server` never calls the API

    return Kept(idle_max=_IDLE_MAX, clock=monotonic)


class Failover(Client):
    """Calls the server that has answered last, and after a failure each other one. Threads can share it."""

    def __init__(
        self, settings: ClientSettings, others: Sequence[str], complete: Callable[[ClientSettings], ClientSettings]
    ) -> None:
        """``complete`` returns the settings for a call to one server. ClientError for an invalid address."""
        super().__init__(settings)
        self._servers = [settings, *(replace(settings, address=each) for each in others)]
        self._complete = complete
        self._reads = _kept()
        self._reported: set[str] = set()  # addresses whose failure was printed, and that have not answered since
        for each in self._servers:
            Client(each)

    def call(
        self,
        method: str,
        path: str,
        *,
        query: Mapping[str, str] | None = None,
        body: bytes | BinaryIO | None = None,
        into: BinaryIO | None = None,
        idempotency_key: str = "",
    ) -> Answer:
        """Like ``Client.call``; ``into`` must be an empty regular file. If all servers fail, raise the most telling error."""
        key, failures = idempotency_key or new_idempotency_key(), list[ClientError]()
        unsettled: ClientError | None = None  # of a write that may have taken effect
        for server in tuple(self._servers):
            try:
                client = OneServer(self._complete(server), self._reads)
                if unsettled is not None and not _knows_keys(client):
                    break
                answer = client.call(method, path, query=query, body=body, into=into, idempotency_key=key)
            except ClientError as exc:
                if not _is_of_one_server(exc):
                    raise _in_doubt(exc, unsettled)  # noqa: B904 - the same error
                if method != "GET" and _may_have_acted(exc):
                    unsettled = exc
                if not _can_repeat(exc, method, path, body):
                    raise _in_doubt(exc, unsettled)  # noqa: B904 - the same error
                failures.append(exc)
                self._leave(server, exc, is_last=len(failures) == len(self._servers))
                _empty(into)
            else:
                self._reported.discard(server.address)
                return answer
        raise _in_doubt(unsettled or printer().most_telling(failures), unsettled)

    def _leave(self, server: ClientSettings, error: ClientError, *, is_last: bool) -> None:
        self._servers = [*(each for each in self._servers if each is not server), server]
        if not is_last and server.address not in self._reported:
            self._reported.add(server.address)
            failed, then = (without_password(each.address) for each in (server, self._servers[0]))
            complain(f"Warning: {failed} failed, trying {then}: {in_one_line(error)}")


def _is_of_one_server(error: ClientError) -> bool:
    """Whether another server may answer better. A status of 503 with a document is the answer about one server."""
    if not isinstance(error, UnexpectedResponse):
        return isinstance(error, ConnectionFailed)
    is_unavailable = error.status == HTTPStatus.SERVICE_UNAVAILABLE and error.code is not ErrorCode.UNHEALTHY
    return is_unavailable or error.code is ErrorCode.NO_LEADER


def _may_have_acted(error: ClientError) -> bool:
    if isinstance(error, UnexpectedResponse):
        return error.code is ErrorCode.OUTCOME_UNKNOWN
    return not isinstance(error, NotConnected)


def _can_repeat(error: ClientError, method: str, path: str, body: bytes | BinaryIO | None) -> bool:
    if not isinstance(body, bytes | None):  # a pipe can be read only once
        return isinstance(error, NotConnected)
    is_repeatable = any(method == verb and path.startswith(start) for verb, start in _REPEATABLE)
    return method == "GET" or is_repeatable or not _may_have_acted(error)


def _knows_keys(client: Client) -> bool:
    """Whether every server of the cluster, also the one that failed, knows a repeated write by its key."""
    level = client.roots(stale="").headers.get("X-Caserver-Level", "")
    return level.isdecimal() and int(level) >= _KEYS_LEVEL


def _in_doubt(error: ClientError, unsettled: ClientError | None) -> ClientError:
    """Return the error, with a warning if an attempt may have taken effect. That may also have caused a refusal."""
    if unsettled is not None:
        error.remedy = (
            "a server failed during the request, and the change may have been made: check before you repeat it"
        )
    return error


def _empty(file: BinaryIO | None) -> None:
    if file is not None:
        file.seek(0)
        file.truncate()
