"""Turns JWT-SVIDs on and off, and makes and rotates their keys, on the leader.

Each step is decided from the state. So one path makes the first keys, and new ones after a theft or in a restored cluster.
"""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import Awaitable, Callable
from functools import partial

import structlog

from caserver.common.awaiting import wait_at_most
from caserver.common.environment import Clock, Entropy, Workers, epoch_seconds
from caserver.common.notes import Note
from caserver.errors import CaserverError, Conflict, NotInitialized
from caserver.pki.jwt_key import JWTKey
from caserver.pki.keys import public_key_der
from caserver.remedies import outside, run, wait
from caserver.server.authority.clock_guard import ClockGuard
from caserver.server.authority.jwts.settings import change_warnings, planned_settings
from caserver.server.authority.writes import Attempt, Write, WriteHandlers
from caserver.server.keys.private_keys import SignOnlyKey
from caserver.server.keys.seals import JWTSeals
from caserver.server.operations.jwts import ChangeIssuer, IssuerChanged, RotateJWTKey
from caserver.server.raft.ports import Leadership
from caserver.server.replication.log import Log, commit_once
from caserver.server.state.stored.commands import AddJWTKeys, SetJWTSettings
from caserver.server.state.stored.jwt_issuer import (
    Algorithm,
    JWTIssuer,
    SigningKey,
)
from caserver.server.state.stored.model import CAState
from caserver.server.state.stored.sealed import NONCE_BYTES

PUBLISHED_FOR = 300  # seconds before a key signs: five refresh hints (SPIFFE Federation 4.1)
_CHECK_EVERY, _RETRY = 60.0, 2.0  # seconds
_SKEW = 60  # seconds by which a time in the state may be ahead without a wrong clock
_KEY_TYPES = {"ES256": ("ec", 256), "RS256": ("rsa", 2048)}

_log = structlog.get_logger("caserver.authority.jwts")


def turned_off() -> Conflict:
    """Return the refusal of a request that needs JWT-SVIDs."""
    to = "turn them on (add -url and -algorithm if your verifiers need OIDC discovery or RS256)"
    return Conflict("JWT-SVIDs are off").with_remedy(run("jwt-issuer enable", to=to))


def _enabled(state: CAState, _leadership: Leadership) -> JWTIssuer | None:
    """Select the issuer while JWT-SVIDs are on."""
    return state.jwt if state.jwt and state.jwt.settings else None


def unpublished_for(issuer: JWTIssuer, now: int) -> int:
    """Return the seconds until verifiers have the next key as surely as the one that signs."""
    signing, following = issuer.keys
    age = now - following.published_at
    is_known = following.published_at == signing.published_at or age < -_SKEW  # the second: a clock was wrong
    return 0 if is_known else max(0, PUBLISHED_FOR - age)


def rotation_at(issuer: JWTIssuer, now: int) -> int | None:
    """Return when the next key takes over; None without keys."""
    if issuer.settings is None or not issuer.keys:
        return None
    is_outdated = issuer.keys[0].algorithm != issuer.settings.algorithm or issuer.rotated_at > now + _SKEW
    due = now if is_outdated else issuer.rotated_at + issuer.settings.rotation_period
    return max(due, now + unpublished_for(issuer, now))


class JWTKeys:
    """Keeps a signing key and its successor while JWT-SVIDs are on."""

    def __init__(
        self, log: Log, *, seals: JWTSeals, guard: ClockGuard, clock: Clock, entropy: Entropy, workers: Workers
    ) -> None:
        self._log, self._seals, self._guard = log, seals, guard
        self._clock, self._entropy, self._workers = clock, entropy, workers
        self._turn = asyncio.Lock()
        self.write_handlers: WriteHandlers = {ChangeIssuer: self._change, RotateJWTKey: self._rotate}

    async def run(self) -> None:
        """Take each step that is due until the term ends, which cancels this."""
        while True:
            issuer, pause = _enabled(self._log.state, self._log.leadership), _CHECK_EVERY
            if issuer is None:
                await self._log.changed(_enabled, None)
                continue
            try:
                await self._step()
            except CaserverError as exc:
                _log.warning("cannot make a key for JWT-SVIDs; retrying", error=str(exc))
                pause = _RETRY
            await wait_at_most(self._clock, pause, self._log.changed(_enabled, issuer))

    async def _step(self) -> None:
        async with self._turn:
            issuer, now = self._log.state.jwt, epoch_seconds(self._clock)
            if not issuer or issuer.settings is None:
                return
            commit = partial(commit_once, self._log)
            if not issuer.keys or issuer.keys[-1].algorithm != issuer.settings.algorithm:
                await self._add(commit, issuer, issuer.settings.algorithm, rotates=False)
            elif (rotation_at(issuer, now) or 0) <= now and self._guard.is_proven():
                await self._add(commit, issuer, issuer.settings.algorithm, rotates=True)

    async def _add(
        self,
        commit: Callable[[AddJWTKeys], Awaitable[int]],
        issuer: JWTIssuer,
        algorithm: Algorithm,
        *,
        rotates: bool,
        request_id: str = "",
    ) -> int:
        at = epoch_seconds(self._clock)
        keys = tuple([await self._new_key(algorithm, at) for _ in range(1 if issuer.keys else 2)])
        command = AddJWTKeys(request_id or keys[0].public.id, at, issuer.index, keys, rotates)
        index = await commit(command)
        _log.info("JWT key rotated" if rotates else "JWT key published", next_key=keys[-1].public.id, index=index)
        return index

    async def _new_key(self, algorithm: Algorithm, at: int) -> SigningKey:
        key = await self._workers.run(SignOnlyKey.generate, self._entropy, *_KEY_TYPES[algorithm])
        der = public_key_der(key.public_key())
        public, nonce = JWTKey(hashlib.sha256(der).hexdigest()[:32], der), self._entropy.bytes(NONCE_BYTES)
        sealed = self._seals.seal_key(key, key_id=public.id, nonce=nonce)
        return SigningKey(public, algorithm, sealed, at)

    async def _change(self, write: Write, request: ChangeIssuer) -> IssuerChanged:
        warnings: tuple[Note, ...] = await write.once(partial(self._configure, request), repeated=lambda *_: ())
        await self._step()  # as ``run`` would in a moment, so that the keys exist when the caller has the answer
        return IssuerChanged(self._log.state.index, warnings)

    async def _configure(self, request: ChangeIssuer, attempt: Attempt) -> tuple[Note, ...]:
        """Store the settings, and return the warnings."""
        state, caller = attempt.state, attempt.caller
        former = state.jwt.settings if state.jwt else None
        settings = planned_settings(state, request)
        if settings == former:
            return ()
        await attempt.commit_once(SetJWTSettings(caller.request_id, epoch_seconds(self._clock), former, settings))
        _log.warning("JWT-SVIDs configured" if settings else "JWT-SVIDs turned off", source=caller.source)
        return tuple(change_warnings(state, former, settings)) if settings else ()  # only a plan warns of the erasure

    async def _rotate(self, write: Write, request: RotateJWTKey) -> IssuerChanged:
        decide = partial(self._rotate_now, request)
        return IssuerChanged(await write.once(decide, repeated=lambda _, record: record.index, turn=self._turn))

    async def _rotate_now(self, request: RotateJWTKey, attempt: Attempt) -> int:
        issuer, request_id = attempt.state.jwt, attempt.caller.request_id
        if not issuer or issuer.settings is None:
            raise turned_off()
        if not issuer.keys:
            raise NotInitialized.yet("the keys for JWT-SVIDs are not made yet")
        self._guard.require()
        if (left := unpublished_for(issuer, epoch_seconds(self._clock))) and not request.force:
            later = wait(left, until="they have fetched it").then(outside("repeat this"))
            remedy = later.otherwise(outside("add -force"), "only if the present key was stolen")
            raise Conflict(f"verifiers may lack the next key for {left} s more").with_remedy(remedy)
        return await self._add(
            attempt.commit_once, issuer, issuer.settings.algorithm, rotates=True, request_id=request_id
        )
