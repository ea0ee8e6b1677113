"""Signs JWT-SVIDs on the leader, with the permission, the denials and the limit of leaves.

No command records a token. In its place, the lease of a majority proves that this server still leads.

The claim ``iat`` lies a little in the past, because some libraries refuse a token from ahead of their own clock.

From a ``CSRMaxPerSecond`` of 2 on, the leaves of a caller go before its tokens.
"""

from __future__ import annotations

from collections.abc import Callable

from caserver.common.environment import Clock, Entropy, epoch_seconds
from caserver.common.text.fields import Secret, short_duration
from caserver.errors import InvalidRequest, NotInitialized, NotLeader
from caserver.pki.jws import Signer
from caserver.pki.jwt_svid import LEEWAY, checked_audiences
from caserver.pki.spiffe import ServiceID, check_service_name
from caserver.server.acl.permissions import Caller
from caserver.server.authority.clock_guard import ClockGuard
from caserver.server.authority.jwts.keys import turned_off
from caserver.server.authority.leaves.csr_limiter import CSRLimiter
from caserver.server.keys.seals import JWTSeals
from caserver.server.operations.jwts import JWTSigned, SignJWT
from caserver.server.replication.log import Log
from caserver.server.state.stored.jwt_issuer import TTL_MIN, SigningKey
from caserver.server.state.views.leaf_contents import settings_of

_BACKLOG_PART = 0.5  # a program that floods its agent with audiences must not stop the leaves of its host


class JWTSigning:
    """Signs tokens with the first key of the issuer."""

    def __init__(
        self,
        log: Log,
        *,
        authorize: Callable[[Caller, str], str],
        limiter: CSRLimiter,
        seals: JWTSeals,
        guard: ClockGuard,
        clock: Clock,
        entropy: Entropy,
        datacenter: str,
    ) -> None:
        """``authorize`` checks that a caller may act for a service, and returns its name in the limiter."""
        self._log, self._authorize, self._limiter, self._seals = log, authorize, limiter, seals
        self._guard, self._clock, self._entropy, self._datacenter = guard, clock, entropy, datacenter
        self._open: tuple[str, Signer] | None = None  # with the ID of its key

    def forget(self) -> None:
        """Drop the open key."""
        self._open = None

    async def sign(self, caller: Caller, request: SignJWT) -> JWTSigned:
        """Return a new token."""
        check_service_name(request.service)
        audiences = checked_audiences(request.audiences)
        self._guard.require()
        now = epoch_seconds(self._clock)  # before the proof, so that a pause of this process lengthens no token
        leadership = self._log.leadership
        if not leadership.is_leader:
            raise NotLeader("this server is not the leader")
        if self._clock.monotonic() >= leadership.fresh_until:
            await self._log.barrier()
        state, account = self._log.state, self._authorize(caller, request.service)
        if not state.jwt or (settings := state.jwt.settings) is None:
            raise turned_off()
        if request.ttl and not TTL_MIN <= request.ttl <= settings.ttl:
            raise InvalidRequest(f"TTL: {request.ttl}s is not from {TTL_MIN}s to {short_duration(settings.ttl)}")
        if not state.jwt.keys:
            raise NotInitialized.yet("the keys for JWT-SVIDs are not made yet")
        self._limiter.admit(account, settings_of(state), part=_BACKLOG_PART)
        self._limiter.release(account)
        key, token_id, expires_at = (
            state.jwt.keys[0],
            self._entropy.bytes(16).hex(),
            now + (request.ttl or settings.ttl),
        )
        uri = ServiceID(state.trust_domain or "", self._datacenter, request.service).uri
        # Some libraries refuse a token whose `iat` is a second ahead of their clock.
        claims = {"sub": uri, "aud": audiences, "exp": expires_at, "iat": now - LEEWAY, "jti": token_id}
        token = self._signer(key).sign({"iss": settings.url, **claims} if settings.url else claims)
        return JWTSigned(Secret(token), token_id, uri, key.public.id, now, expires_at)

    def _signer(self, key: SigningKey) -> Signer:
        if self._open is None or self._open[0] != key.public.id:
            self._open = key.public.id, Signer(self._seals.open_key(key).signer, key.algorithm, key.public.id)
        return self._open[1]
