"""The servers of a cluster as one: calls go to one of them, and to the next after a failure.

A server gets tokens and CSRs only after it has shown its CAs and acceptable roots. Only these questions go to several servers at
a time: they need no token and change nothing.
"""

from __future__ import annotations

import logging
import ssl
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from copy import deepcopy
from dataclasses import replace
from functools import partial
from http import HTTPStatus
from math import inf
from pathlib import Path
from typing import Protocol, runtime_checkable
from weakref import WeakSet

from caserver.client.authorities import Authorities
from caserver.client.client import (
    Answer,
    Client,
    ClientError,
    ClientSettings,
    ConnectionFailed,
    UnexpectedResponse,
    variable,
)
from caserver.client.connection import Kept
from caserver.client.failures import ConnectionCode
from caserver.client.refusals import is_unknown_token as is_unknown_token  # noqa: PLC0414 - releases had it here
from caserver.client.runtime import SYSTEM, Runtime
from caserver.client.server_order import own_order, random_start
from caserver.client.waits import USUAL, Limits, Waits
from caserver.common.join_string import is_server
from caserver.common.net.signs_of_life import DIGEST
from caserver.common.text.fields import Secret
from caserver.common.text.quoting import without_password
from caserver.common.text.text_files import Unreadable, read_text
from caserver.errors import ErrorCode

_ROOTS, _LOGOUT = "/v1/connect/ca/roots", "/v1/acl/logout"
_INDEX = "X-Consul-Index"
# Seconds.
_SOON = 1.5  # a call waits for the connection of a blocking query that ends within this time
_HEAD_START = 1.0  # of one server, before the next one is asked for the roots, too
_AHEAD = 30.0  # of the clock of a server, from which it may be wrong
_ANSWER_TIME = 30.0
_FIRST_ANSWER_TIME = 5.0  # until one call has needed more: the server may hang, or the cluster be slow
# Failures of a server that is there, the most telling first. Any other code says only that an address is dead.
_SIGNS_OF_A_SERVER = (
    ConnectionCode.UNTRUSTED_CERTIFICATE,
    ConnectionCode.NOT_TLS,
    ConnectionCode.HANDSHAKE_FAILED,
    ConnectionCode.NO_ANSWER,
    ConnectionCode.ANSWER_TIMEOUT,
)

_Shown = tuple[Answer, tuple[str, ...]]  # the roots of a server, and the CAs of its HTTPS

_log = logging.getLogger("caserver.client")


class Credentials(Protocol):
    """Where the ACL token of each call comes from."""

    def token(self) -> Secret | None:
        """Return the token, or None to call without one; ClientError if there is none now."""
        ...

    def refused(self, token: Secret | None) -> None:
        """Note that the servers do not know this token (any more)."""
        ...

    def renew(self) -> None:
        """Note that a new token may have other permissions."""
        ...


@runtime_checkable
class Renewable(Protocol):
    """Further methods of credentials whose next token may have more permissions."""

    def forbidden(self, permission: str, name: str) -> None:
        """Note that the token lacks a permission, such as ``service:write`` on ``name``."""
        ...

    def give_up(self) -> Secret | None:
        """Return a former token that is to be logged out now, and forget it."""
        ...


@runtime_checkable
class Expiring(Protocol):
    """A further method of credentials that replace their token by a request."""

    def until_login(self) -> float:
        """Return the seconds after which ``token`` sends that request. It does not block."""
        ...


class FixedToken:
    """The same token for every call."""

    def __init__(self, secret: Secret | None) -> None:
        self._secret = secret

    def token(self) -> Secret | None:
        """Return the token."""
        return self._secret

    def refused(self, token: Secret | None) -> None:
        """Do nothing: there is no other token."""

    def renew(self) -> None:
        """Do nothing: there is no other token."""


class TokenFile:
    """A token in a file, which is read for every call: it can be replaced at any time."""

    def __init__(self, path: Path) -> None:
        self._path = path

    def token(self) -> Secret | None:
        """Return the content of the file without white space around it."""
        try:
            return Secret(read_text(self._path, may_be_empty=True).strip())
        except Unreadable as exc:
            raise ClientError(f"cannot read the ACL token in {exc.filename} ({exc.strerror})", exc.remedy) from exc

    def refused(self, token: Secret | None) -> None:
        """Do nothing: the next call reads the file again."""

    def renew(self) -> None:
        """Do nothing: the next call reads the file again."""


class _Results:
    """Queue of the answers of several servers."""

    def __init__(self, runtime: Runtime) -> None:
        self._results, self._added = deque[tuple[str, _Shown | ClientError]](), runtime.condition()

    def put(self, result: tuple[str, _Shown | ClientError]) -> None:
        with self._added:
            self._results.append(result)
            self._added.notify_all()

    def get(self, timeout: float) -> tuple[str, _Shown | ClientError]:
        with self._added:
            if not self._added.wait_for(lambda: self._results, timeout):
                raise TimeoutError
            return self._results.popleft()


class Servers:
    """Calls any of several servers. Threads can share it."""

    def __init__(
        self,
        addresses: Sequence[str],
        *,
        settings: ClientSettings | None = None,
        credentials: Credentials | None = None,
        start: int = 0,
        authorities: Authorities | None = None,
        on_list: Callable[[], object] | None = None,
        runtime: Runtime = SYSTEM,
    ) -> None:
        """``settings`` are those of every server; their address and token are ignored. ClientError for a wrong address.

        ``start`` is the index of the first server to call, and a larger one also chooses the order of the others
        (``server_order``). Blocking queries return to the first choice some time after a failure. With ``on_list``,
        ``addresses`` follows the list of the cluster, and any thread calls it after a change.
        """
        self.runtime = runtime
        self._settings = settings or ClientSettings()
        self.addresses = tuple(dict.fromkeys(addresses))
        self._on_list, self._list_index = on_list, ""
        self._credentials = credentials or FixedToken(None)
        self._renewable = credentials if isinstance(credentials, Renewable) else None
        self.authorities = authorities or Authorities()
        self._start = start
        self._first_choice = own_order(self.addresses, start)[0]
        self._current = self._first_choice
        self.check: Callable[[Answer], object] | None = None  # raises ClientError for roots that are not acceptable
        self.presence: Mapping[str, str] = {}  # parameters by which blocking queries show that a holder is connected
        self._checked: str | None = None  # the server that has passed the check, and not failed since
        self._token: Secret | None = None  # the last one; asking the credentials may take long
        self._timeout = _FIRST_ANSWER_TIME if len(self.addresses) > 1 else _ANSWER_TIME
        self._calling: dict[Client, str | None] = {}  # with the server whose failure ends the call
        self._unawaited = WeakSet[Client]()
        self._call_ended = runtime.condition()
        self._kept, self._closed = Kept(), False
        self._waits = Waits(runtime.entropy.uniform(0.0, 1.0))
        self._query: tuple[Client | None, float] = None, -inf  # the last blocking query, and its planned end
        self._is_query_outdated = False  # another token has ended it
        for each in self.addresses:
            self._client(each, None, 0)

    @classmethod
    def from_environ(cls, environ: Mapping[str, str], addresses: Sequence[str] = ()) -> Servers:
        """Use address, token and TLS settings of the environment; ``addresses`` replace the one there."""
        settings = ClientSettings.from_environ(environ)
        file, token = variable(environ, "HTTP_TOKEN_FILE"), variable(environ, "HTTP_TOKEN")
        credentials = TokenFile(Path(file)) if file else FixedToken(Secret(token) if token else None)
        start = random_start(SYSTEM.entropy)
        return cls(addresses or [settings.address], settings=settings, credentials=credentials, start=start)

    def roots(self) -> Answer:
        """Return the first acceptable roots that any server shows, and use that server from now on."""
        return self._roots_from(self._current)

    def _roots_from(self, first: str) -> Answer:
        clients: list[Client] = []
        idle, failures = self._in_turn(first), dict[str, ClientError]()
        results = _Results(self.runtime)
        count, is_due, slow = len(idle), True, set[str]()
        try:
            while len(failures) < count:
                self._require_open()
                if idle and (is_due or idle[0] not in failures):
                    at = idle.popleft()
                    self.runtime.start_thread(partial(self._ask, at, clients, results.put), "caserver roots")
                try:
                    at, result = results.get(_HEAD_START)
                except TimeoutError:
                    is_due, slow = True, {*self.addresses} - {*idle}
                    continue
                if not isinstance(result, ClientError):
                    answer, pems = result
                    self._trust(pems)
                    self._use(at, failures)
                    if at in slow:  # a call that leaves its queue would only wait again at the next server
                        self._timeout = _ANSWER_TIME
                    self._take(at, answer)
                    return answer
                failures[at], is_due = result, False
                idle.append(at)  # it may recover while another one hangs
        finally:
            for each in clients:
                each.interrupt()
        raise _most_telling(sorted(failures.values(), key=str))  # in a fixed order, so a log can leave out repetitions

    def expect(self, source: Callable[[], float]) -> None:
        """End blocking queries in time for the calls that ``source`` announces, so that they need no second connection.

        ``source`` returns the seconds until its owner will probably call: 0 while a change is pending, ``inf`` if nothing is
        planned. The thread of the query asks it, while it holds no lock; it must return at once.
        """
        self._waits.expect(source)

    def until_call(self) -> float:
        """Return the least seconds that the sources of ``expect`` name; only for the thread of the blocking queries."""
        return self._waits.until_call(self.runtime.clock.monotonic())

    def until_login(self) -> float:
        """Return the seconds after which ``log_in`` sends a request; a source for ``expect``."""
        return self._credentials.until_login() if isinstance(self._credentials, Expiring) else inf

    def newer_roots(self, index: int) -> Answer:
        """Return the roots after a change or a while. If the server fails, return those of any other."""
        return self._newer_roots(str(index), "", None)

    def roots_after(self, last: Answer, on_repetition: Callable[[Answer], object]) -> Answer:
        """Like ``newer_roots``, but wait for minutes if the server sends signs of life.

        A sign says that the answer would be ``last`` again. So ``on_repetition`` gets that, with the time of the sign.
        Calls wait for the connection of this query if it ends soon.
        """

        def repeat(date: str) -> None:
            headers = deepcopy(last.headers)
            headers.replace_header("Date", date)
            answer = Answer(headers, last.body)
            if self.check is not None:
                self.check(answer)
            on_repetition(answer)

        return self._newer_roots(last.headers[_INDEX], last.headers.get(DIGEST, ""), repeat)

    def _newer_roots(self, index: str, digest: str, repeat: Callable[[str], None] | None) -> Answer:
        clock, signs = self.runtime.clock, 0

        def on_sign(date: str) -> None:
            nonlocal signs
            if repeat is not None:
                repeat(date)
            signs += 1

        with self._call_ended:  # a second connection costs a handshake, just when the servers are slow
            was_idle = self._call_ended.wait_for(self._is_idle, self._limits().busy)
        at, began = self._checked, clock.monotonic()
        if was_idle and at is not None and self._waits.returns(began, is_first_choice=at == self._first_choice):
            return self._roots_from(self._first_choice)
        if at is not None:
            wait = self._waits.plan(began, digest) if was_idle else self._waits.probe(began)
            try:
                with self._call_ended:  # a call may have begun since
                    self._call_ended.wait_for(self._is_idle, USUAL.busy if was_idle else 0.0)
                    self._is_query_outdated = False
                    # Roots need no token, but it tells the servers who is connected.
                    client = self._client(at, self._token, wait.timeout)
                    client._on_sign = on_sign if wait.digest else None  # noqa: SLF001 - not offered to programs
                    self._query = client, clock.monotonic() + wait.seconds if repeat else inf
                    self._calling[client] = at
                answer = self._roots_of(client, at, {"index": index, **wait.parameters, **self.presence})
                if not self.authorities.is_outdated(answer):
                    self._take(at, answer)
                    return answer
            except ClientError as exc:
                if self._is_query_outdated:  # the server has not failed
                    return self.roots()
                if self._checked == at:  # otherwise another thread has ended the query
                    is_proxy = isinstance(exc, UnexpectedResponse) and exc.status == HTTPStatus.GATEWAY_TIMEOUT
                    now = clock.monotonic()
                    self._waits.failed(now, wait, after=now - began, signs=signs, is_proxy_timeout=is_proxy)
                self._leave(at, interrupt=isinstance(exc.__cause__, TimeoutError))  # a busy server may still sign
        return self.roots()

    def move_on(self) -> None:
        """Prefer the next server, also for the calls in progress."""
        self._leave(self._current)

    def log_in(self) -> Secret | None:
        """Return the token, after a login if one is due; ClientError if there is none."""
        if self._renewable is not None and (former := self._renewable.give_up()) is not None:
            with suppress(ClientError):  # it expires anyway
                at = self._usable()
                self._call_one(self._client(at, former, self._timeout), at, "POST", _LOGOUT, query=None, body=None)
        token = self._credentials.token()
        if token != self._token:
            self._change_token(token)
        return token

    def _change_token(self, token: Secret | None) -> None:
        """End a long query with the former token, or this holder would look away. Before a planned login, queries are short."""
        with self._call_ended:
            self._token = token
            query, ends_at = self._query
            if self.presence and query in self._calling and ends_at > self.runtime.clock.monotonic() + _SOON:
                self._is_query_outdated = True
                query.interrupt()

    @property
    def caller(self) -> object:
        """A value that changes when the last token names another caller. A routine login keeps it."""
        return getattr(self._credentials, "caller", self._token)

    def forbidden(self, permission: str, name: str) -> None:
        """Note that the token lacks a permission, so that credentials with a login try another token."""
        if self._renewable is not None:
            self._renewable.forbidden(permission, name)

    def note_refusal(self, text: UnexpectedResponse | str) -> None:
        """Call ``forbidden`` if an error names a missing permission. ``call`` does so, but not for the items of a list."""
        refusal = UnexpectedResponse(HTTPStatus.FORBIDDEN, text) if isinstance(text, str) else text  # up to 0.4.0
        if refusal.code in {ErrorCode.MISSING_PERMISSION, ErrorCode.TOKEN_REQUIRED}:  # not for a denied service
            self.forbidden(refusal.values["permission"], refusal.values.get("name", ""))

    def call(
        self,
        method: str,
        path: str,
        *,
        body: bytes | None = None,
        timeout: float | None = None,
        anonymous: bool = False,
        is_awaited: bool = True,
        may_move: bool = True,
    ) -> Answer:
        """Send a request to one server, and after a failure to the next; if all fail, raise the most telling ClientError.

        Only use it for requests that can be repeated. ``timeout`` is for each server, in seconds; see also ``waits.IN_CHANGE``. Unless
        ``is_awaited``, this call and the blocking queries do not wait for the connection of each other.
        Unless ``may_move``, a failure ends only this call, and the server stays in use.
        """
        token = None if anonymous else self.log_in()
        at_least = self._limits().answer if is_awaited else 0.0
        failures: list[ClientError] = []
        for _ in self.addresses:
            at = self._usable()
            try:
                client = self._client(at, token, max(timeout or self._timeout, at_least))
                if is_awaited:
                    self._await_query(client, at)
                else:
                    self._unawaited.add(client)
                return self._call_one(client, at, method, path, query=None, body=body)
            except ClientError as exc:
                if not anonymous and is_unknown_token(exc):
                    self._credentials.refused(token)
                elif not anonymous and isinstance(exc, UnexpectedResponse):
                    self.note_refusal(exc)
                if self._closed or not may_move or not _is_of_one_server(exc, self.runtime.clock.now().timestamp()):
                    raise
                failures.append(exc)
                if isinstance(exc.__cause__, TimeoutError):
                    self._timeout = _ANSWER_TIME
                self._leave(at)
        raise _most_telling(reversed(failures))

    def _require_open(self) -> None:
        if self._closed:
            raise ClientError("the client is closed")

    def close(self) -> None:
        """End all calls in progress; they and later ones raise ClientError."""
        self._closed = True
        self._kept.close()
        for client in tuple(self._calling):
            client.interrupt()

    def _await_query(self, client: Client, at: str) -> None:
        """Let a blocking query end if it does so soon, and reserve its connection."""
        with self._call_ended:
            query, ends_at = self._query
            if (left := ends_at - self.runtime.clock.monotonic()) <= _SOON:
                self._call_ended.wait_for(lambda: query not in self._calling, max(left + self._limits().busy, 0.0))
            self._calling[client] = at

    def _limits(self) -> Limits:
        return self._waits.limits(self.runtime.clock.monotonic())

    def _is_idle(self) -> bool:
        """Whether no call is in progress whose connection a blocking query could use next."""
        busy = [at for client, at in tuple(self._calling.items()) if client not in self._unawaited]
        return self._checked is None or self._checked not in busy

    def _usable(self) -> str:
        """Return the server for the next call."""
        while self.check is not None:
            if (at := self._checked) is not None:
                return at
            self.roots()
        return self._current

    def _in_turn(self, first: str) -> deque[str]:
        found = deque(own_order(self.addresses, self._start))
        found.rotate(-found.index(first) if first in found else 0)
        return found

    def _take(self, at: str, roots: Answer) -> None:
        self._waits.answered(self.runtime.clock.monotonic(), roots.headers.get(_INDEX, ""))
        self._follow_list(at, roots)

    def _follow_list(self, at: str, roots: Answer) -> None:
        """Take the servers from checked roots, whose sender the leader has just confirmed to be up to date."""
        self._list_index = roots.headers.get("X-Caserver-Servers-Index", "")
        named = roots.headers.get("X-Caserver-Servers", "").split(",")
        is_verified = self._settings.verify and at.startswith("https://")
        if self._on_list is not None and is_verified and all(map(is_server, named)):
            listed = {f"https://{each}" for each in named}
            found = {at, *listed}  # this host may reach none of the others
            if found != set(self.addresses) and not self._closed:
                self.addresses = tuple(sorted(found))
                self._on_list()
            # A move would drop an address that the cluster does not list, such as that of a load balancer.
            self._first_choice = own_order(self.addresses, self._start)[0] if at in listed else at

    def _trust(self, pems: tuple[str, ...]) -> None:
        former, self.authorities.pems = self.authorities.pems, pems
        if former and former[:1] != pems[:1]:
            self._credentials.renew()  # the login shows the servers that they may drop the former cluster secret

    def _use(self, at: str, failures: Mapping[str, ClientError]) -> None:
        self._current = self._checked = at
        for other, failure in failures.items():
            if not is_outage(failure):
                _log.warning("skipped the server %s: %s", without_password(other), failure)

    def _leave(self, at: str, *, interrupt: bool = True) -> None:
        if self._current == at:  # otherwise another thread has already left it
            self._current, self._checked = next((each for each in self._in_turn(at) if each != at), at), None
            self._kept.close()
            for client, server in tuple(self._calling.items()):
                if interrupt and server == at:
                    client.interrupt()

    def _ask(self, at: str, clients: list[Client], report: Callable[[tuple[str, _Shown | ClientError]], None]) -> None:
        """Report the roots and the CAs of one server. The caller can interrupt the ``clients``."""

        def call(client: Client, method: str, path: str, *, query: Mapping[str, str]) -> Answer:
            clients.append(client)
            return self._call_one(client, None, method, path, query=query, body=None)

        def show(pems: tuple[str, ...]) -> _Shown:
            clients.append(client := self._keeping(replace(settings, ca_pems=pems)))
            return self._roots_of(client, None, None), pems

        result: _Shown | ClientError = ClientError("unexpected error")
        settings = replace(self._settings, address=at, token=None, read_timeout=_ANSWER_TIME)
        try:
            result = self._with_known_cas(show) or show(self.authorities.of_server(settings, call, self.runtime))
        except ClientError as exc:
            result = exc
            self._kept.close()  # a load balancer may have a better server
        finally:
            report((at, result))

    def _with_known_cas(self, show: Callable[[tuple[str, ...]], _Shown]) -> _Shown | None:
        """Return None if the server must be asked for its CAs first, which costs it another handshake."""
        if not self.authorities.pems or self.authorities.follows_files:
            return None
        try:
            shown = show(self.authorities.pems)
        except ConnectionFailed as exc:
            if isinstance(exc.__cause__, ssl.SSLError):
                return None
            raise
        return None if self.authorities.is_outdated(shown[0]) else shown

    def _roots_of(self, client: Client, at: str | None, query: Mapping[str, str] | None) -> Answer:
        if self._on_list is not None:
            query = {**(query or {}), "servers": self._list_index}
        client._takes_gzip = True  # noqa: SLF001 - not offered to programs
        answer = self._call_one(client, at, "GET", _ROOTS, query=query, body=None)
        if self.check is not None:
            self.check(answer)
        return answer

    def _call_one(
        self,
        client: Client,
        at: str | None,
        method: str,
        path: str,
        *,
        query: Mapping[str, str] | None,
        body: bytes | None,
    ) -> Answer:
        self._calling[client] = at
        self._kept.calls_max = self._limits().calls
        try:
            self._require_open()
            return client.call(method, path, query=query, body=body)
        finally:
            with self._call_ended:
                self._calling.pop(client, None)
                if self._calling or self._closed:  # a waiting host holds only one connection
                    self._kept.close()
                self._call_ended.notify_all()

    def _client(self, address: str, token: Secret | None, timeout: float) -> Client:
        settings = replace(self._settings, address=address, token=token, read_timeout=timeout)
        return self._keeping(replace(settings, ca_pems=self.authorities.pems))

    def _keeping(self, settings: ClientSettings) -> Client:
        client = self.runtime.client(settings)
        client._kept = self._kept  # noqa: SLF001 - not offered to programs
        return client


def is_outage(error: ClientError) -> bool:
    """Whether the servers failed, rather than refused the request."""
    if isinstance(error, UnexpectedResponse):
        return error.status >= HTTPStatus.INTERNAL_SERVER_ERROR
    return isinstance(error, ConnectionFailed)


def _most_telling(failures: Iterable[ClientError]) -> ClientError:
    """Return the failure whose repair brings a server back soonest; of equal ones, the first.

    A refusal tells more than an error of a server, that more than a failed connection, and a dead address tells least: one dead
    server is normal. An unknown token comes last, because only a server with a wrong clock lets us ask further servers.
    """

    def rank(error: ClientError) -> tuple[bool, bool, bool, list[bool]]:
        codes = [error.code is not each for each in _SIGNS_OF_A_SERVER]
        return is_unknown_token(error), isinstance(error, ConnectionFailed), is_outage(error), codes

    return min(failures, key=rank)


def _is_of_one_server(error: ClientError, now: float) -> bool:
    """Whether another server may answer better. All servers share tokens and signing limits."""
    if not isinstance(error, UnexpectedResponse):
        return True
    if is_unknown_token(error):  # a server without a majority, or of a former release, goes by its own clock
        return (error._date or now) > now + _AHEAD  # noqa: SLF001 - not offered to programs
    return error.status >= HTTPStatus.INTERNAL_SERVER_ERROR and error.retry_after is None
