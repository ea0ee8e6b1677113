"""Logins of a machine that joins with a JWT. It uses its key, and joins again whenever the servers do not know that key.

So the machine returns by itself after a restore, a readmission or a long shutdown. A copy of its disk becomes a host of its own.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping
from functools import partial
from math import inf
from pathlib import Path

from caserver.client.client import Answer, ClientError, UnexpectedResponse
from caserver.client.host_keys import StoredKey, adopt, pending_keys, usable_keys
from caserver.client.host_proofs import Joined, Proofs, UnknownHost
from caserver.client.login import Call, HostLogin
from caserver.client.runtime import Runtime
from caserver.client.servers import is_outage
from caserver.common.environment import Clock
from caserver.host.workload.machines import JWTSource
from caserver.host.workload.machines.jwts import jwt_of
from caserver.pki.host_proof import credential_of

_NAME = "a JWT"  # in the place of the join token that names a key file
_JWT_KEPT = 30.0  # seconds; while the servers are down, each attempt would otherwise ask the platform

_log = logging.getLogger("caserver.client")


class _JWTProofs(Proofs):
    """Proofs with a JWT in place of a join token."""

    def __init__(
        self, call: Call, clock: Clock, auth_method: str, jwt: str, present: StoredKey | None, *, is_ephemeral: bool
    ) -> None:
        """The servers compare the ``present`` key with the JWT, but never make it a new host: an image may contain it."""
        super().__init__(call, clock, is_ephemeral=is_ephemeral)
        if present:
            self._facts["former"] = credential_of(present.key).hex()
        self._members = {"AuthMethod": auth_method, "BearerToken": jwt}
        self.refusal = "the servers have refused the JWT"  # the answer to the latest proof with the JWT

    def send(self, stored: StoredKey, join_token: str = "", *, age: int = 0) -> Answer:
        try:
            return super().send(stored, join_token, age=age)
        except UnknownHost as exc:
            self.refusal = exc.text if join_token else self.refusal
            raise

    def resume(self, key_file: Path, join_token: str, host: str) -> Joined | None:
        """Try only the pending keys. The present key of a copied disk works, too, but is no result of this join."""
        return self._accepted(pending_keys(key_file, join_token), join_token, host)

    def _invitation(self, join_token: str) -> Mapping[str, str]:
        return self._members if join_token else {}


class MachineLogin(HostLogin):
    """Log in with the key of this host, or join with a JWT."""

    def __init__(
        self,
        auth_method: str,
        source: JWTSource,
        key_file: Path,
        runtime: Runtime,
        on_join: Callable[[Answer], object] = lambda _: None,
        *,
        is_ephemeral: bool,
    ) -> None:
        """``on_join`` gets the answer after the machine has become a new host."""
        super().__init__(None, key_file, clock=runtime.clock, entropy=runtime.entropy)
        self._auth_method, self._source, self._on_join = auth_method, source, on_join
        self._is_ephemeral = is_ephemeral
        self._unanswered = "", -inf  # a JWT that no server has judged yet, and until when it is sent again (monotonic)
        self._is_own_key = False  # until the servers have compared the key with a JWT, it may be from a copied disk

    def send(self, call: Call) -> Answer:
        """Return the answer with a token; ClientError."""
        key, answer = self.accepted(call)
        if key.file != self._key_file:
            adopt(self._key_file, key)
            self._is_own_key = True
            self.caller += 1
            self._on_join(answer)
        return answer

    def accepted(self, call: Call) -> Joined:
        """Return the key that the servers have accepted, and their answer. The caller must adopt a new key.

        A working key needs no platform: if no JWT can be had, or none is accepted, the host goes on with that key.
        """
        present = next(iter(usable_keys(self._key_file)), None)
        if present is None:
            return self._with_jwt(call, None)
        with_key = partial(Proofs(call, self._clock, is_ephemeral=self._is_ephemeral).send, present)
        if self._is_own_key:
            try:
                return present, with_key()
            except UnknownHost:
                return self._with_jwt(call, None)
        try:
            return self._with_jwt(call, present)
        except ClientError as exc:
            if isinstance(exc, UnexpectedResponse) or is_outage(exc):
                raise
            try:
                answer = with_key()
            except UnknownHost:
                raise exc from None
            _log.warning("keeping the present key of this host, which may be a copy: %s", exc)
            return present, answer

    def _with_jwt(self, call: Call, present: StoredKey | None) -> Joined:
        if self._clock.monotonic() >= self._unanswered[1]:
            self._unanswered = jwt_of(self._source), self._clock.monotonic() + _JWT_KEPT
        proofs = _JWTProofs(
            call, self._clock, self._auth_method, self._unanswered[0], present, is_ephemeral=self._is_ephemeral
        )
        try:
            found = present and (present, proofs.send(present, _NAME))
        except UnknownHost:
            found = None
        found = found or proofs.join(self._key_file, _NAME, self._entropy)
        self._unanswered = "", -inf
        if found is None:
            raise ClientError(f"this machine cannot join with the auth method {self._auth_method}: {proofs.refusal}")
        self._is_own_key = found[0] is present  # a new key counts only when it is stored
        return found
