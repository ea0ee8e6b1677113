"""Session with one Vault server: its token, the login, and requests with a deadline."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from copy import copy
from dataclasses import replace
from functools import partial
from http import HTTPStatus
from math import inf
from pathlib import Path
from typing import Any
from weakref import WeakValueDictionary

import structlog
from msgspec import Struct

from caserver.common.awaiting import within
from caserver.common.environment import Clock, Workers
from caserver.common.text.fields import Secret
from caserver.common.text.given_jwt import GivenJWT, read_jwt
from caserver.errors import CaserverError, InvalidConfig, ProviderRefused, ProviderUnavailable
from caserver.remedies import outside
from caserver.server.providers.vault import outages
from caserver.server.providers.vault.answers import Answer, is_redirect
from caserver.server.providers.vault.connection import Connection
from caserver.server.providers.vault.endpoint import Login, VaultServer, resolve
from caserver.server.providers.vault.lockout import Attempt, Lockout, login_risk
from caserver.server.providers.vault.settings import VaultConfiguration, VaultLocal, token_problem
from caserver.server.providers.vault.tls_files import read_text
from caserver.server.providers.vault.token_facts import TokenFacts, TokenSource

DEADLINE = 10.0  # seconds for a request, including the wait for a thread
LOGIN_PAUSE = 5.0  # seconds between two logins; otherwise each refused request would cause one
_TRIAL_LOGIN_PAUSE_MAX = 3600.0  # seconds
HEALTH_PATH = "sys/health?standbyok=true"
_SLACK = 0.5  # seconds; the deadline of the event loop comes first, because its message names the timeout
_ELECTION = 2.0  # seconds for which a standby may redirect while Vault changes its leader
_ELECTION_PAUSE = 0.1  # seconds
LOOKUP_PATH = "auth/token/lookup-self"
RENEW_PATH = "auth/token/renew-self"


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
        session.source = TokenSource.of(endpoint, from_environment=vault.token is None)
        return session


class Lease(Struct, frozen=True):
    """Remaining life of a token that expires."""

    ttl: int  # seconds at ``since``
    renewable: bool
    since: float  # monotonic

    def left(self, monotonic: float) -> float:
        """Return the remaining seconds; negative after the expiry."""
        return self.ttl - (monotonic - self.since)


class Trial(Struct):
    """The outcome of the requests of one trial."""

    was_denied: bool = False  # the token is invalid, or lacks a permission


# A trial takes the path of a real leaf, so no argument tells their requests apart.
_trial: ContextVar[Trial | None] = ContextVar("trial", default=None)


class VaultSession:
    """Requests to one server with one token."""

    def __init__(
        self, endpoint: VaultServer, lockout: Lockout, *, clock: Clock, workers: Workers, pool_size: int
    ) -> None:
        self.endpoint = endpoint
        self.lease: Lease | None = None  # None: not known yet, or the token never expires
        self.facts: TokenFacts | None = None  # None: not known yet
        self.source = TokenSource.of(endpoint, from_environment=False)
        self.is_refused = False  # Vault has refused the latest lookup of the token
        self.token_number = 0  # grows with each new token
        self._clock = clock
        self._workers = workers
        self._pool_size = pool_size
        self._connection: Connection | None = None
        self._connecting = asyncio.Lock()
        self._token: Secret | None = endpoint.token
        self._pause_ends = -inf  # monotonic
        self._login_error: CaserverError | None = None  # of the latest login
        self._lockout = lockout
        self._unwrapped: Secret | None = None  # the latest token that has proven to be no wrapping token
        self._trial_login_at = -inf  # monotonic
        self._trial_login_pause = LOGIN_PAUSE

    @property
    def can_log_in(self) -> bool:
        """Whether an auth method or a token file can provide a new token."""
        return self.endpoint.login is not None or self.endpoint.token_file is not None

    @property
    def has_use_limit(self) -> bool:
        """Whether each request is known to take one of the token's uses."""
        return self.facts is not None and self.facts.has_use_limit

    @property
    def has_expired(self) -> bool:
        """Whether the known life of the token is over."""
        return self.lease is not None and self.lease.left(self._clock.monotonic()) <= 0

    def refusal(self, heading: str) -> ProviderRefused:
        """Return the error for a token that may not even look itself up. Vault does not say why."""
        name, remedy = self.source.name, self.source.remedy
        if self.has_expired:
            cause = "has expired"
        elif self.has_use_limit:
            cause = "has used up its requests (num_uses), or was revoked"
            remedy = self.source.lasting_remedy()
        else:
            cause = "has expired or was revoked, or has lost its policy"
            remedy = remedy.otherwise(outside("restore the policy of the token"), "if Vault refuses a new token, too")
        return ProviderRefused(f"{heading}{name} {cause}").with_remedy(remedy)

    @contextmanager
    def trial(self) -> Iterator[Trial]:
        """Mark the requests of this task as a trial. A missing permission then causes few logins, or none."""
        trial = Trial()
        mark = _trial.set(trial)
        try:
            yield trial
            if not trial.was_denied:
                self._trial_login_at = -inf
                self._trial_login_pause = LOGIN_PAUSE
        finally:
            _trial.reset(mark)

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
        sealed. ProviderRefused if the login is refused, or a token that a new ``Token`` would not repair. InvalidConfig if a
        file of this server is not usable.
        """
        return await self._within(deadline, partial(self._call, method, path, body, namespace, optional=optional))

    async def look_up_token(self) -> Answer:
        """Ask the server for the expiry and the limits of the token."""
        answer = await self.call("get", LOOKUP_PATH)
        if answer.ok:
            expires = answer.data.get("expire_time") is not None  # in its last second, a token also has the ttl 0
            self._set_lease(answer.data.get("ttl") if expires else None, answer.data.get("renewable"))
            self.facts = TokenFacts.read(answer.data)
            self.is_refused = False
        return answer

    async def require_unwrapped(self) -> None:
        """Raise ProviderRefused for a wrapping token. Any other request would take its only use."""
        if self.facts is None or self.is_refused:
            await self.read_token_file()
        token = self._token
        if token is None or self.facts is not None or token == self._unwrapped:
            return
        answer = await self._without_token("post", "sys/wrapping/lookup", {"token": token.reveal()})
        if answer.ok and "creation_path" in answer.data:
            remedy = outside("get the real token with `vault unwrap`").then(self.source.remedy)
            raise ProviderRefused(f"{self.source.key}: {self.source.name} is a wrapping token").with_remedy(remedy)
        if not answer.failed:
            self._unwrapped = token

    async def read_token_file(self) -> None:
        """Use the token that ``TokenFile`` has now, if there is such a file; InvalidConfig if it is not usable."""
        if (file := self.endpoint.token_file) is None:
            return
        token = Secret(_valid_token(await self._workers.run(read_text, file, "TokenFile"), file))
        if token != self._token:
            self._use(token, None)

    async def check_without_login(self) -> None:
        """Read the files of the login, and reach the server; raises like ``call``."""
        if self.endpoint.login is not None:
            await self._login_params(self.endpoint.login)
        answer = await self._without_token("get", HEALTH_PATH, namespace="")
        await self._within(DEADLINE, partial(self._require_working, answer, optional=True))

    async def renew_token(self) -> Answer:
        """Renew the token."""
        answer = await self.call("post", RENEW_PATH, {})
        if answer.ok:
            self._set_lease(answer.auth.get("lease_duration") or None, answer.auth.get("renewable"))
        return answer

    async def log_in(self) -> None:
        """Obtain a new token; ProviderRefused if the login is refused."""
        async with self._lockout.lock:
            await self._within(DEADLINE, self._log_in)

    async def try_log_in(self) -> bool:
        """Replace a valid token if that is possible, because it keeps the policies of its login."""
        if _trial.get() is not None and not self._take_trial_login():
            return False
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

    def _take_trial_login(self) -> bool:
        """Return whether a failing trial may replace a valid token. Vault stores each token, so the pauses double."""
        if self.endpoint.login is None:
            return True
        if login_risk(self.endpoint.login) or self._clock.monotonic() < self._trial_login_at:
            return False
        self._trial_login_at = self._clock.monotonic() + self._trial_login_pause
        self._trial_login_pause = min(2 * self._trial_login_pause, _TRIAL_LOGIN_PAUSE_MAX)
        return True

    async def _without_token(
        self, method: str, path: str, body: Mapping[str, Any] | None = None, *, namespace: str | None = None
    ) -> Answer:
        return await self._within(DEADLINE, lambda ends: self._send(method, path, body, namespace=namespace, ends=ends))

    async def _within[T](self, deadline: float, step: Callable[[float], Awaitable[T]]) -> T:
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
        send = partial(self._send_with_token, method, path, body, namespace, ends)
        # A token without any permission looks invalid, and so would each of its successors.
        is_futile = _trial.get() is not None and self.is_refused and not self._login_error and not self.has_expired
        answer = await send()
        if answer.invalid_token and not is_futile:
            await self._replace_token(token, ends)
        elif answer.denied and not optional:
            await self.try_log_in()
        if answer.denied and self._token != token:
            answer = await send()
        await self._require_working(answer, ends, optional=optional or path == HEALTH_PATH)
        if answer.denied and (trial := _trial.get()) is not None:
            trial.was_denied = True
        if answer.invalid_token and path != LOOKUP_PATH and (self.has_use_limit or not self.source.is_shared):
            raise self.refusal(f"Vault at {self.endpoint.address} refused {method.upper()} {path}: {answer.reason}\n")
        return answer

    async def _send_with_token(
        self, method: str, path: str, body: Mapping[str, Any] | None, namespace: str | None, ends: float
    ) -> Answer:
        token = self._token
        send = partial(self._send, token=token, ends=ends)
        answer = await send(method, path, body, namespace=namespace)
        # Vault answers 403 both to an invalid token and to a missing permission.
        if answer.denied and (path == LOOKUP_PATH or (await send("get", LOOKUP_PATH)).denied):
            self.is_refused |= token == self._token
            return replace(answer, invalid_token=True)
        return answer

    async def _require_working(self, answer: Answer, ends: float, *, optional: bool = False) -> None:
        """Raise an error unless the answer is a verdict of Vault. A proxy may block an ``optional`` request.

        The refusal of another program must not count as a revoked token or a deleted issuer.
        """
        address = self.endpoint.address
        health = partial(self._send, "get", HEALTH_PATH, namespace="", ends=ends)
        if answer.failed:
            raise outages.failed(address, answer, await health())
        if optional:
            return
        if answer.is_foreign and (answer.ok or answer.invalid_token):
            raise outages.not_vault(address, answer)
        # Some proxies replace the text of Vault's refusals. Below /v1/v1, Vault itself refuses everything.
        is_doubtful = answer.is_foreign or (not answer.ok and address.endswith("/v1"))
        if is_doubtful and "sealed" not in (await health()).data:
            raise outages.not_vault(address, answer)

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
                raise outages.redirects(self.endpoint.address, answer.status)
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
        await self.read_token_file()
        login = self.endpoint.login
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

    async def _login_params(self, login: Login) -> dict[str, str]:
        params = {key: secret.reveal() for key, secret in login.params}
        for key, file in login.files:
            params[key] = (await self._workers.run(read_text, file, f"AuthMethod.Params, file of {key}")).strip()
        return params

    async def _send_login(self, login: Login, ends: float, *, has_worked: bool) -> None:
        params = await self._login_params(login)
        jwt = _unwrap_jwt(login, params)
        path = f"auth/{login.mount_path}/login"
        if login.type == "userpass":
            path += f"/{params.pop('username')}"
        user = Secret(repr((self.endpoint.namespace, path, params.get("role_id"))))
        attempt = Attempt(login.type, user, Secret(repr(sorted(params.items()))), has_worked)
        refused = f"Vault at {self.endpoint.address} refused the {login.type} login at auth/{login.mount_path}"
        if wait := self._lockout.wait_for(attempt):
            turn, advice = wait
            self._pause_ends = min(self._pause_ends, turn)
            raise ProviderRefused(refused).with_remedy(advice)
        answer = await self._send("post", path, params, ends=ends)
        remedy = self._lockout.note(attempt, answer)
        await self._require_working(answer, ends)
        token = answer.auth.get("client_token")
        if not answer.ok or not isinstance(token, str) or token_problem(token) is not None:
            cause = f"; {jwt.problem}" if jwt and jwt.problem else ""
            remedy = outside(jwt.remedy) if jwt and jwt.problem else remedy
            raise ProviderRefused(f"{refused}: status {answer.status}{cause}").with_remedy(remedy)
        self._use(Secret(token), TokenFacts.read(answer.auth))
        self._set_lease(answer.auth.get("lease_duration") or None, answer.auth.get("renewable"))
        _log.info("logged in to Vault", address=self.endpoint.address, method=login.type)

    def _use(self, token: Secret, facts: TokenFacts | None) -> None:
        self._token = token
        self.token_number += 1
        self.facts = facts
        self.lease = None
        self.is_refused = False

    def _set_lease(self, ttl: object, renewable: object) -> None:
        self.lease = Lease(ttl, renewable is True, self._clock.monotonic()) if isinstance(ttl, int) else None

    def _unavailable(self, problem: str) -> ProviderUnavailable:
        return outages.unavailable(self.endpoint.address, problem)


def _unwrap_jwt(login: Login, params: dict[str, str]) -> GivenJWT | None:
    """Replace the parameter ``jwt`` by the JWT in it, and return that with its fault."""
    if "jwt" not in params:
        return None
    jwt = read_jwt(params["jwt"], str(dict(login.files).get("jwt", "AuthMethod.Params.jwt")), is_foreign=True)
    params["jwt"] = jwt.token
    return jwt


def _valid_token(text: str, file: Path) -> str:
    token = text.strip()
    problem = token_problem(token)
    if problem is not None:
        raise InvalidConfig(f"TokenFile: the token {problem}").with_remedy(outside(f"write only the token into {file}"))
    return token
