"""Session with one Vault server: its token, the login, and requests with a deadline."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from copy import copy
from dataclasses import replace
from functools import partial
from http import HTTPStatus
from math import inf
from typing import Any, TypeVar
from weakref import WeakValueDictionary

import structlog
from msgspec import Struct

from caserver.common.awaiting import within
from caserver.common.environment import Clock, Workers
from caserver.common.text.fields import Secret
from caserver.errors import CaserverError, InvalidConfig, ProviderRefused, ProviderUnavailable
from caserver.server.providers.vault.answers import Answer, is_redirect
from caserver.server.providers.vault.connection import Connection
from caserver.server.providers.vault.endpoint import Login, VaultServer, resolve
from caserver.server.providers.vault.lockout import Attempt, Lockout
from caserver.server.providers.vault.settings import VaultConfiguration, VaultLocal, token_problem
from caserver.server.providers.vault.tls_files import read_text

DEADLINE = 10.0  # seconds for a request, including the wait for a thread
LOGIN_PAUSE = 5.0  # seconds between two logins; otherwise each refused request would cause one
HEALTH_PATH = "sys/health?standbyok=true"
_SLACK = 0.5  # seconds; the deadline of the event loop comes first, because its message names the timeout
_ELECTION = 2.0  # seconds for which a standby may redirect while Vault changes its leader
_ELECTION_PAUSE = 0.1  # seconds
_LOOKUP = "auth/token/lookup-self"
_HEALTH: Mapping[int, str] = {
    HTTPStatus.SERVICE_UNAVAILABLE: "is sealed",
    HTTPStatus.NOT_IMPLEMENTED: "is not initialized",
}

_T = TypeVar("_T")

_log = structlog.get_logger("caserver.providers.vault.session")


class Sessions:
    """Shares one session among all providers with equal settings. A session without a provider is closed."""

    def __init__(self, local: VaultLocal, *, clock: Clock, workers: Workers, pool_size: int) -> None:
        self._local = local
        self._new = partial(VaultSession, clock=clock, workers=workers, pool_size=pool_size)
        self._lockouts: defaultdict[str, Lockout] = defaultdict(partial(Lockout, clock))  # by address
        self._open: WeakValueDictionary[VaultServer, VaultSession] = WeakValueDictionary()

    def get(self, vault: VaultConfiguration) -> VaultSession:
        """Return the session for these settings; InvalidConfig if they are not usable on this server."""
        endpoint = resolve(vault, self._local)
        session = self._open.get(endpoint)
        if session is None:
            session = self._open[endpoint] = self._new(endpoint, self._lockouts[endpoint.address])
        return session


class Lease(Struct, frozen=True):
    """Remaining life of a token that expires."""

    ttl: int  # seconds at ``since``
    renewable: bool
    since: float  # monotonic

    def left(self, monotonic: float) -> float:
        """Return the remaining seconds; negative after the expiry."""
        return self.ttl - (monotonic - self.since)


class VaultSession:
    """Requests to one server with one token."""

    def __init__(
        self, endpoint: VaultServer, lockout: Lockout, *, clock: Clock, workers: Workers, pool_size: int
    ) -> None:
        self.endpoint = endpoint
        self.lease: Lease | None = None  # None: not known yet, or the token never expires
        self._clock = clock
        self._workers = workers
        self._pool_size = pool_size
        self._connection: Connection | None = None
        self._connecting = asyncio.Lock()
        self._token: Secret | None = endpoint.token
        self._pause_ends = -inf  # monotonic
        self._login_error: CaserverError | None = None  # of the latest login
        self._lockout = lockout

    @property
    def can_log_in(self) -> bool:
        """Whether an auth method or a token file can provide a new token."""
        return self.endpoint.login is not None or self.endpoint.token_file is not None

    async def call(
        self,
        method: str,
        path: str,
        body: Mapping[str, Any] | None = None,
        *,
        namespace: str | None = None,
        deadline: float = DEADLINE,
        optional: bool = False,
    ) -> Answer:
        """Send a request below ``/v1/``; log in again if the token is invalid, or lacks a permission that is not ``optional``.

        A refusal (status 400, 403, 404) is an answer. ProviderUnavailable if the server cannot be reached, fails or is
        sealed. ProviderRefused if the login is refused. InvalidConfig if a file of this server is not usable.
        """
        return await self._within(deadline, partial(self._call, method, path, body, namespace, optional=optional))

    async def look_up_token(self) -> Answer:
        """Ask the server for the expiry of the token."""
        answer = await self.call("get", _LOOKUP)
        if answer.ok:
            expires = answer.data.get("expire_time") is not None  # in its last second, a token also has the ttl 0
            self._set_lease(answer.data.get("ttl") if expires else None, answer.data.get("renewable"))
        return answer

    async def renew_token(self) -> Answer:
        """Renew the token."""
        answer = await self.call("post", "auth/token/renew-self", {})
        if answer.ok:
            self._set_lease(answer.auth.get("lease_duration") or None, answer.auth.get("renewable"))
        return answer

    async def log_in(self) -> None:
        """Obtain a new token; ProviderRefused if the login is refused."""
        async with self._lockout.lock:
            await self._within(DEADLINE, self._log_in)

    async def try_log_in(self) -> bool:
        """Replace a valid token if that is possible, because it keeps the policies of its login."""
        with suppress(CaserverError):
            return await self._within(DEADLINE, partial(self._replace_token, self._token))
        return False

    async def reload_certificates(self) -> None:
        """Use changed certificate files; InvalidConfig if they are not usable, then the old ones stay in use."""
        async with self._connecting:
            if self._connection is None:
                return
            changed = await self._workers.run(self._connection.reopen)
            if changed is not None:
                self._connection = changed  # requests in progress finish on the old one
                _log.info("reloaded the TLS files for Vault", address=self.endpoint.address)

    async def _within(self, deadline: float, step: Callable[[float], Awaitable[_T]]) -> _T:
        """Run ``step``, which takes the monotonic end of the deadline."""
        try:
            return await within(self._clock, deadline, step(self._clock.monotonic() + deadline))
        except TimeoutError:
            raise self._unavailable(f"did not answer within {deadline:g} s") from None

    async def _call(
        self,
        method: str,
        path: str,
        body: Mapping[str, Any] | None,
        namespace: str | None,
        ends: float,
        *,
        optional: bool,
    ) -> Answer:
        if self._token is None:
            await self._replace_token(None, ends)
        token = self._token
        send = partial(self._send, ends=ends)
        answer = await send(method, path, body, namespace=namespace, token=token)
        # Vault answers 403 both to an invalid token and to a missing permission.
        if answer.denied and (path == _LOOKUP or (await send("get", _LOOKUP, token=token)).denied):
            answer = replace(answer, invalid_token=True)
            await self._replace_token(token, ends)
        elif answer.denied and not optional:
            await self.try_log_in()
        if answer.denied and self._token != token:
            answer = await send(method, path, body, namespace=namespace, token=self._token)
        await self._require_working(answer, ends)
        return answer

    async def _require_working(self, answer: Answer, ends: float) -> None:
        if answer.failed:
            health = await self._send("get", HEALTH_PATH, namespace="", ends=ends)
            raise self._unavailable(_HEALTH.get(health.status, "failed; see its log"))

    async def _send(
        self,
        method: str,
        path: str,
        body: Mapping[str, Any] | None = None,
        *,
        namespace: str | None = None,
        token: Secret | None = None,
        ends: float,
    ) -> Answer:
        connection = await self._connect()
        namespace = self.endpoint.namespace if namespace is None else namespace
        send = partial(connection.send, method, path, body, namespace=namespace, token=token, ends=ends + _SLACK)
        gives_up = self._clock.monotonic() + _ELECTION
        while is_redirect((answer := await self._workers.run(send)).status):
            if answer.status != HTTPStatus.TEMPORARY_REDIRECT or self._clock.monotonic() > gives_up:
                remedy = "set the address of the active server or of a load balancer"
                raise self._unavailable(f"redirects ({answer.status}), which is not followed: {remedy}")
            await self._clock.sleep(_ELECTION_PAUSE)
        return answer

    async def _connect(self) -> Connection:
        if self._connection is not None:
            return self._connection
        async with self._connecting:
            if self._connection is None:
                connect = partial(Connection.open, self.endpoint, clock=self._clock, pool_size=self._pool_size)
                self._connection = await self._workers.run(connect)
            return self._connection

    async def _replace_token(self, refused: Secret | None, ends: float) -> bool:
        """Log in unless another request just did; return whether there is a new token."""
        async with self._lockout.lock:
            if self._token == refused and (self._login_error or self._clock.monotonic() >= self._pause_ends):
                await self._log_in(ends)
            return self._token != refused

    async def _log_in(self, ends: float) -> None:
        """Obtain a new token. During the pause after a failed login, repeat its error."""
        login, token_file = self.endpoint.login, self.endpoint.token_file
        if token_file is not None:
            self._token = Secret(_valid_token(await self._workers.run(read_text, token_file, "TokenFile")))
            self.lease = None
        if login is None:
            return
        if self._login_error and self._clock.monotonic() < self._pause_ends:
            raise copy(self._login_error)
        has_worked = self._token is not None and self._login_error is None
        self._pause_ends = self._clock.monotonic() + LOGIN_PAUSE
        self._login_error = self._unavailable("did not answer the login in time")  # stays if this task is cancelled
        try:
            await self._send_login(login, ends, has_worked=has_worked)
        except CaserverError as exc:
            self._login_error = copy(exc)  # without the traceback, which would keep the session open
            raise
        self._login_error = None

    async def _send_login(self, login: Login, ends: float, *, has_worked: bool) -> None:
        params = {key: secret.reveal() for key, secret in login.params}
        for key, file in login.files:
            params[key] = (await self._workers.run(read_text, file, f"AuthMethod.Params, file of {key}")).strip()
        path = f"auth/{login.mount_path}/login"
        if login.type == "userpass":
            path += f"/{params.pop('username')}"
        user = Secret(repr((self.endpoint.namespace, path, params.get("role_id"))))
        attempt = Attempt(login.type, user, Secret(repr(sorted(params.items()))), has_worked)
        refused = f"Vault at {self.endpoint.address} refused the {login.type} login at auth/{login.mount_path}"
        if wait := self._lockout.wait_for(attempt):
            turn, advice = wait
            self._pause_ends = min(self._pause_ends, turn)
            raise ProviderRefused(f"{refused}; {advice}")
        answer = await self._send("post", path, params, ends=ends)
        remedy = self._lockout.note(attempt, answer)
        await self._require_working(answer, ends)
        token = answer.auth.get("client_token")
        if not answer.ok or not isinstance(token, str) or token_problem(token) is not None:
            raise ProviderRefused(f"{refused}: status {answer.status}; {remedy}")
        self._token = Secret(token)
        self._set_lease(answer.auth.get("lease_duration") or None, answer.auth.get("renewable"))
        _log.info("logged in to Vault", address=self.endpoint.address, method=login.type)

    def _set_lease(self, ttl: object, renewable: object) -> None:
        self.lease = Lease(ttl, renewable is True, self._clock.monotonic()) if isinstance(ttl, int) else None

    def _unavailable(self, problem: str) -> ProviderUnavailable:
        return ProviderUnavailable(f"Vault at {self.endpoint.address} {problem}")


def _valid_token(text: str) -> str:
    token = text.strip()
    problem = token_problem(token)
    if problem is not None:
        raise InvalidConfig(f"TokenFile: the token {problem}; write only the token into the file")
    return token
