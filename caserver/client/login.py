"""Short-lived tokens instead of a stored one: log in with a JWT of the platform, or with the key of this host.

``Login`` keeps one token and replaces it at half of its life, when a call asks for it. Threads can share it.
"""

from __future__ import annotations

import errno
import json
from collections.abc import Mapping
from contextlib import suppress
from datetime import datetime
from http import HTTPStatus
from pathlib import Path
from typing import Protocol

from cryptography.hazmat.primitives.asymmetric import ec

from caserver.backoff import Backoff
from caserver.client.client import Answer, ClientError, UnexpectedResponse
from caserver.client.files import replacing
from caserver.client.runtime import SYSTEM, Runtime
from caserver.client.servers import is_outage
from caserver.environment import Clock, Entropy, SystemClock, SystemEntropy, epoch_seconds
from caserver.errors import InvalidConfig
from caserver.fields import Secret
from caserver.pki.host_proof import make_proof
from caserver.pki.keys import load_private_key, pkcs8_pem
from caserver.text_files import Unreadable, read_text

_RETRY = (1.0, 30.0)  # seconds until the first and the last repetition of a failed login
_OUTAGE_RETRY = 4.0  # seconds until the last repetition while the servers cannot answer
_WITHOUT_ACLS = 60.0  # seconds for which no token is needed after the cluster said that ACLs are off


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

    def __init__(self, auth_method: str, bearer_token_file: Path) -> None:
        self._auth_method = auth_method
        self._file = bearer_token_file

    def members(self) -> Mapping[str, str]:
        """Return auth method and JWT."""
        return {"AuthMethod": self._auth_method, "BearerToken": _text(self._file)}


class HostLogin:
    """Log in with the key of this host. It is created when it is missing, and joins with the join token."""

    path = "/v1/acl/join"

    def __init__(
        self,
        join_token_file: Path | None,
        key_file: Path,
        *,
        clock: Clock | None = None,
        entropy: Entropy | None = None,
    ) -> None:
        """The join token may be removed after the host has joined."""
        self._join_token, self._key_file = join_token_file, key_file
        self._clock, self._entropy = clock or SystemClock(), entropy or SystemEntropy()
        self._proved_at = 0

    def members(self) -> Mapping[str, str]:
        """Return a proof that is later than the last one, and the join token if it is there."""
        self._proved_at = max(epoch_seconds(self._clock), self._proved_at + 1)
        proof = make_proof(host_key(self._key_file, self._entropy), self._proved_at)
        return {"Proof": proof, "JoinToken": _text(self._join_token, missing="") if self._join_token else ""}


def host_key(file: Path, entropy: Entropy) -> ec.EllipticCurvePrivateKey:
    """Return the key of this host, and create it if it is missing; ClientError if that fails."""
    try:
        key = load_private_key(Secret(_text(file, missing="") or _new_key(file, entropy)))
    except InvalidConfig as exc:
        raise ClientError(f"{file}: {exc}") from exc
    if not isinstance(key, ec.EllipticCurvePrivateKey) or not isinstance(key.curve, ec.SECP256R1):
        raise ClientError(f"{file}: not a P-256 key; remove the file and join again")
    return key


def _new_key(path: Path, entropy: Entropy) -> str:
    pem = pkcs8_pem(entropy.private_key("ec", 256)).reveal()
    try:
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        with replacing(path) as file:
            file.write(pem.encode())
    except OSError as exc:
        raise ClientError(f"cannot create the key of this host: {exc}") from exc
    return pem


def _text(path: Path, *, missing: str | None = None) -> str:
    """Return the text in a file, or ``missing`` if there is no file; ClientError if it cannot be read."""
    try:
        return read_text(path, may_be_empty=missing is not None).strip()
    except Unreadable as exc:
        if missing is not None and exc.errno == errno.ENOENT:
            return missing
        raise ClientError(exc.problem, exc.remedy) from exc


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
        self._is_stale = False  # the next call logs in
        self._problem = ClientError("not logged in yet")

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

    def refused(self, token: Secret | None) -> None:
        """Note that the servers do not know this token any more."""
        with self._lock:
            if token == self._secret:
                self._ends_at = self._renew_at = float("-inf")

    def renew(self) -> None:
        """Log in again at the next call. The present token stays valid until then."""
        self._is_stale = True

    def take(self, answer: Answer) -> None:
        """Start with the token of a login that was just sent in another way."""
        with suppress(ClientError):  # then the first call logs in
            self._take(answer, self._clock.monotonic())

    def _renew(self) -> None:
        now = self._clock.monotonic()
        if self._is_stale:
            self._is_stale, self._renew_at = False, float("-inf")
        if now < max(self._renew_at, self._retry_at):
            return
        self._retry_at = now + self._backoff.next(at_most=_OUTAGE_RETRY if is_outage(self._problem) else _RETRY[1])
        try:
            body = json.dumps(self._request.members()).encode()
            self._take(self._call("POST", self._request.path, body=body), now)
        except ClientError as exc:
            self._problem = exc
            if isinstance(exc, UnexpectedResponse) and exc.status == HTTPStatus.UNAUTHORIZED:  # ACLs are off
                self._secret, self._renew_at = None, now + _WITHOUT_ACLS
                self._ends_at = self._renew_at

    def _take(self, answer: Answer, now: float) -> None:
        try:
            token = answer.json()
            ends, begins = (datetime.fromisoformat(token[name]) for name in ("ExpirationTime", "CreateTime"))
            secret, life = Secret(str(token["SecretID"])), (ends - begins).total_seconds()
        except (TypeError, KeyError, ValueError):
            raise ClientError("the answer to the login is not a token that expires; is this a caserver?") from None
        self._backoff.reset()
        self._secret = secret
        self._renew_at, self._ends_at = now + life / 2, now + life
