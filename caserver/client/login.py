"""Short-lived tokens instead of a stored one: log in with a JWT of the platform, or with the key of this host.

``Login`` keeps one token and replaces it at half of its life, when a call asks for it. Threads can share it.

A token has the permissions of the time of its login. So a refusal causes earlier logins, which become rarer while it lasts.

The pause before an early login is a quarter of the time since the first refusal, and at least 5 seconds. A client holds at
most two tokens: it logs the older token out first, because the servers limit the tokens of one subject.
"""

from __future__ import annotations

import base64
import errno
import json
import logging
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from datetime import datetime
from http import HTTPStatus
from math import inf
from pathlib import Path
from typing import Protocol

from cryptography.hazmat.primitives.asymmetric import ec

from caserver.client.client import Answer, ClientError, UnexpectedResponse
from caserver.client.host_keys import adopt, plain_key, read_key
from caserver.client.host_proofs import PATH, Proofs, UnknownHost
from caserver.client.leaf import Leaf
from caserver.client.runtime import SYSTEM, Runtime
from caserver.client.servers import is_outage
from caserver.common.backoff import Backoff
from caserver.common.environment import Clock, Entropy, epoch_seconds
from caserver.common.net.signs_of_life import BEAT
from caserver.common.text.fields import Secret
from caserver.common.text.given_jwt import read_jwt
from caserver.common.text.text_files import Unreadable, read_text
from caserver.pki.host_proof import make_proof
from caserver.remedies import run

_RETRY = (1.0, 30.0)  # seconds until the first and the last repetition of a failed login
_OUTAGE_RETRY = 4.0  # seconds until the last repetition while the servers cannot answer
_WITHOUT_ACLS = 60.0  # seconds for which no token is needed after the cluster said that ACLs are off
# The pause between two logins for a missing permission: a share of the time since its first refusal, and the least seconds.
_EARLY_SHARE, _EARLY_MIN = 0.25, 5.0
_REFUSAL_MEMORY = 3600.0  # seconds without a refusal after which the next one counts as the first

_log = logging.getLogger("caserver.client")


class Call(Protocol):
    """Sends a request without a token to any server of the cluster."""

    def __call__(self, method: str, path: str, *, body: bytes) -> Answer:
        """Return the answer, or raise ClientError."""
        ...


class Request(Protocol):
    """Makes the request of one login."""

    path: str

    def members(self) -> Mapping[str, str]:
        """Return the members of the body; ClientError if a file cannot be read."""
        ...


class AuthMethodLogin:
    """Log in with a JWT, which the platform replaces in its file."""

    path = "/v1/acl/login"
    fault = ""  # of the file; it only explains a refusal, because a cluster without ACLs needs no JWT

    def __init__(self, auth_method: str, bearer_token_file: Path) -> None:
        self._auth_method = auth_method
        self._file = bearer_token_file
        self.caller: object = None  # issuer and subject of the last JWT

    def members(self) -> Mapping[str, str]:
        """Return auth method and JWT."""
        jwt = read_jwt(_text(self._file), str(self._file))
        self.caller = _subject(jwt.token)
        self.fault = jwt.problem and f"{jwt.problem}; {jwt.remedy}"
        return {"AuthMethod": self._auth_method, "BearerToken": jwt.token}


def _subject(jwt: str) -> object:
    """Return whom a JWT claims to name, without any check. The servers decide whether that is true."""
    try:
        claims = json.loads(base64.urlsafe_b64decode(jwt.split(".")[1] + "=="))
        return claims["iss"], claims["sub"]
    except ValueError, LookupError, TypeError, RecursionError:
        return jwt


class HostLogin:
    """Log in with the key of this host. Each new join token replaces that key."""

    path = PATH

    def __init__(
        self,
        join_token_file: Path | None,
        key_file: Path,
        *,
        clock: Clock | None = None,
        entropy: Entropy | None = None,
        rejoin_remedy: Callable[[], str] | None = None,
        leaves: Callable[[], Iterable[Leaf]] = tuple,
    ) -> None:
        """The join token may be removed after the host has joined. ``rejoin_remedy`` returns the remedy for a useless key.

        ``leaves`` returns the present leaves of this host. With them, the servers can name a host that a restore has lost.
        """
        self._rejoin_remedy, self._leaves = rejoin_remedy, leaves
        self._token_file, self._key_file = join_token_file, key_file
        self._clock, self._entropy = clock or SYSTEM.clock, entropy or SYSTEM.entropy
        self._spent = ""  # a join token that is not tried again while the key works
        self._proved_at = 0  # by ``members``
        self.caller = 0  # counts the joins; each makes this machine another host

    def members(self) -> Mapping[str, str]:
        """Return a new proof and the join token, for programs that send them. Only ``send`` is safe on a copied disk."""
        self._proved_at = max(epoch_seconds(self._clock), self._proved_at + 1)
        proof = make_proof(host_key(self._key_file, self._entropy), self._proved_at)
        return {"Proof": proof, "JoinToken": self._token()}

    def send(self, call: Call) -> Answer:
        """Join if the join token is new. Otherwise, or if that fails, prove the present key."""
        proofs, stored = Proofs(call, self._clock), read_key(self._key_file)
        token = self._token()
        if stored is None:
            return self._join(proofs, token)
        if token not in {"", self._spent} and not stored.is_for(token):
            try:
                answer = self._join(proofs, token)
            except ClientError as exc:
                if is_outage(exc):
                    raise
                _log.warning("keeping the present key of this host: %s", exc)
            else:
                _log.warning("joined with a new key; %s", former_host_hint())
                return answer
        try:
            return proofs.send(stored, token if stored.is_for(token) else "")  # a restore may have undone the join
        except UnknownHost as exc:
            self._spent = ""
            proofs.show(self._leaves())
            # The servers give an unknown key no reason. But this host has a key, so it has probably joined before.
            case = "if this host was deleted or lost in a restore, and should join again"
            exc.args = (f"{exc}; {case}, {self._how_to_return()}",)
            raise

    def _how_to_return(self) -> str:
        if self._rejoin_remedy:
            return self._rejoin_remedy()
        if self._token_file:
            return f"put a new join token of `caserver invite` into {self._token_file}"
        return "save a new join string of `caserver invite` in a file, and start the agent with -join-file"

    def _token(self) -> str:
        return _text(self._token_file, missing="") if self._token_file else ""

    def _join(self, proofs: Proofs, token: str) -> Answer:
        if not token:
            problem = f"this host has neither a key in {self._key_file} nor a join token"
            raise ClientError(f"{problem}; {self._how_to_return()}")
        if (joined := proofs.join(self._key_file, token, self._entropy)) is None:
            self._spent = "" if proofs.clocks else token  # by a wrong clock, it may only look expired
            problem = f"the login was refused: the join token in {self._token_file} is used, deleted or expired"
            raise ClientError(f"{problem}; {proofs.clocks or 'replace or remove that file'}")
        adopt(self._key_file, joined[0])
        self.caller += 1
        return joined[1]


def host_key(file: Path, entropy: Entropy) -> ec.EllipticCurvePrivateKey:
    """Return the key of this host, and create it if it is missing; ClientError if that fails."""
    return (read_key(file) or plain_key(file, entropy)).key


def former_host_hint(host: str = "") -> str:
    """Tell the operator what to do after a machine has joined again. Only they know whether it is a clone."""
    deletion = run("hosts delete", f"-id={host}") if host else "delete it with `caserver hosts delete`"
    return (
        "a join does not delete the former host, because this machine may be a copy. "
        f"If it still exists and no other machine uses it, {deletion}"
    )


def _text(path: Path, *, missing: str | None = None) -> str:
    """Return the text in a file, or ``missing`` if there is no file; ClientError if it cannot be read."""
    try:
        return read_text(path, may_be_empty=missing is not None).strip()
    except Unreadable as exc:
        if missing is not None and exc.errno == errno.ENOENT:
            return missing
        raise ClientError(exc.problem, exc.remedy) from exc


def on_beat(at: float, clock: Clock) -> float:
    """Move a monotonic time to the last beat of the wall clock before it. Logins that arrive together share one commit."""
    return at - (clock.now().timestamp() + at - clock.monotonic()) % BEAT


class Login:
    """Credentials that log in."""

    def __init__(
        self,
        call: Call,
        request: Request,
        *,
        clock: Clock | None = None,
        entropy: Entropy | None = None,
        runtime: Runtime = SYSTEM,
    ) -> None:
        """``call`` must not use these credentials."""
        self._call, self._request = call, request
        self._clock = clock or runtime.clock
        self._lock = runtime.lock()  # held during a login
        self._secret: Secret | None = None
        self._renew_at = self._ends_at = self._retry_at = float("-inf")  # monotonic
        self._backoff = Backoff(*_RETRY, entropy or runtime.entropy)
        self._life = 0.0  # seconds, of the last token
        self._is_stale = False  # the next call logs in
        self._problem = ClientError("not logged in yet")
        self._tried_at, self._early_at = -inf, inf  # of the last login, and of the next one for a missing permission
        self._refusals: dict[tuple[str, str], tuple[float, float]] = {}  # the first and the last time, by permission
        self._refusals_lock = runtime.lock()  # never held during a request
        self._former: tuple[Secret | None, float] = None, -inf  # the token before the present one, and its end
        self.caller: object = None  # changes when a token names another caller than the former one

    def token(self) -> Secret | None:
        """Return a valid token, after a login if necessary, or None while ACLs are off; ClientError if there is none."""
        is_valid = self._clock.monotonic() < self._ends_at
        if self._lock.acquire(blocking=not is_valid):  # while another thread renews a valid token, use it
            try:
                self._renew()
            finally:
                self._lock.release()
        secret = self._secret
        if self._clock.monotonic() >= self._ends_at:
            raise self._problem.with_traceback(None)  # it would grow with each call
        return secret

    def until_login(self) -> float:
        """Return the seconds after which ``token`` logs in."""
        return max(self._due_at() - self._clock.monotonic(), 0.0)

    def refused(self, token: Secret | None) -> None:
        """Note that the servers do not know this token any more."""
        with self._lock:
            if token == self._secret:
                self._ends_at = self._renew_at = float("-inf")

    def renew(self) -> None:
        """Log in again at the next call. The present token stays valid until then."""
        self._is_stale = True

    def forbidden(self, permission: str, name: str) -> None:
        """Plan one early login, because a new binding rule may grant the permission that the token lacks."""
        now = self._clock.monotonic()
        with self._refusals_lock:
            first, last = self._refusals.get((permission, name), (now, now))
            first = first if self._is_recent(last, now) else now
            self._refusals[permission, name] = first, now
            pause = max(_EARLY_MIN, _EARLY_SHARE * (now - first))
            self._early_at = min(self._early_at, self._tried_at + pause)

    def give_up(self) -> Secret | None:
        """Return the former token if the login that is due would make it the third valid one.

        Many clients may share a subject, whose tokens are limited. The servers delete the surplus tokens of a host.
        """
        if isinstance(self._request, HostLogin) or not self._lock.acquire(blocking=False):
            return None
        try:
            now, (secret, ends_at) = self._clock.monotonic(), self._former
            if not self._is_due(now):
                return None
            self._former = None, -inf
            return secret if now + _EARLY_MIN < ends_at else None
        finally:
            self._lock.release()

    def take(self, answer: Answer) -> None:
        """Start with the token of a login that was just sent in another way."""
        with suppress(ClientError):  # then the first call logs in
            self._take(answer, self._clock.monotonic())

    def _is_recent(self, refused_at: float, now: float) -> bool:
        """Whether a refusal still counts. Some requests are repeated only with the next token."""
        return now - refused_at < max(_REFUSAL_MEMORY, self._life)

    def _is_due(self, now: float) -> bool:
        return now >= self._due_at()

    def _due_at(self) -> float:
        return max(self._retry_at, -inf if self._is_stale else min(self._renew_at, self._early_at))

    def _renew(self) -> None:
        now = self._clock.monotonic()
        if self._is_stale:
            self._is_stale, self._renew_at = False, float("-inf")
        if not self._is_due(now):
            return
        with self._refusals_lock:  # only a further refusal repeats an early login
            self._tried_at, self._early_at = now, inf
            self._refusals = {key: each for key, each in self._refusals.items() if self._is_recent(each[1], now)}
        self._retry_at = now + self._backoff.next(at_most=_OUTAGE_RETRY if is_outage(self._problem) else _RETRY[1])
        try:
            self._take(self._send(), now)
        except ClientError as exc:
            self._problem = exc
            if isinstance(exc, UnexpectedResponse) and exc.status == HTTPStatus.UNAUTHORIZED:  # ACLs are off
                self._secret, self.caller, self._renew_at = None, None, now + _WITHOUT_ACLS
                self._ends_at = self._renew_at

    def _send(self) -> Answer:
        request = self._request
        # A subclass may have its own path or members.
        if isinstance(request, HostLogin) and (request.path, type(request).members) == (PATH, HostLogin.members):
            return request.send(self._call)
        try:
            return self._call("POST", request.path, body=json.dumps(request.members()).encode())
        except UnexpectedResponse as exc:
            if exc.status == HTTPStatus.FORBIDDEN and isinstance(request, AuthMethodLogin) and request.fault:
                exc.args = (f"{exc}: {request.fault}",)
            raise

    def _take(self, answer: Answer, now: float) -> None:
        try:
            token = answer.json()
            ends, begins = (datetime.fromisoformat(token[name]) for name in ("ExpirationTime", "CreateTime"))
            secret, life = Secret(str(token["SecretID"])), (ends - begins).total_seconds()
        except TypeError, KeyError, ValueError:
            raise ClientError("the answer to the login is not a token that expires; is this a caserver?") from None
        self._backoff.reset()
        self._former = self._secret, self._ends_at
        self._secret, self._life = secret, life
        self.caller = getattr(self._request, "caller", secret)
        self._renew_at, self._ends_at = now + life / 2, now + life
        if isinstance(self._request, HostLogin):
            self._renew_at = on_beat(self._renew_at, self._clock)
