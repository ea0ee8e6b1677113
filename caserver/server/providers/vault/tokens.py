"""The Vault token of one server: checks it before a change, renews it, and says why it will not last.

A token is renewed at two thirds of its lifetime. A token with limited uses is looked up only once, because each request
takes a use.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from datetime import datetime
from math import inf

import structlog

from caserver.common.environment import Clock
from caserver.common.note_codes import NoteCode
from caserver.common.notes import Note
from caserver.common.text.fields import short_duration
from caserver.common.text.times import format_time
from caserver.errors import InvalidConfig, ProviderRefused
from caserver.health.faults import Fault
from caserver.remedies import Remedy, outside
from caserver.server.providers.vault.answers import Answer
from caserver.server.providers.vault.permissions import LacksPermission, check_token, policy_line
from caserver.server.providers.vault.session import RENEW_PATH, Lease, VaultSession

_RENEW_AT = 1 / 3  # of the token's life, which leaves time for several attempts
_AGENT_IS_LATE_AT = 1 / 12  # of that life; Vault Agent may wait until a tenth is left before it rewrites its file

_log = structlog.get_logger("caserver.providers.vault.health")


@asynccontextmanager
async def checked_token(session: VaultSession, full_paths: Sequence[str]) -> AsyncIterator[None]:
    """Check the token of a change, and explain missing permissions at the engines ``full_paths``; InvalidConfig."""
    await check_token(session)
    try:
        yield
    except LacksPermission as exc:
        # Only a failure proves the mistake: a proxy may add the namespace.
        own = session.facts.namespace if session.facts else ""
        beyond = [path for path in full_paths if own and not path.startswith(f"{own}/")]
        if not beyond:
            raise
        problem = f"{session.source.name} belongs to the namespace {own}, and {beyond[0]} is outside of it"
        remedy = outside(f'set Namespace to "{own}", or use a token of a namespace that contains both engines')
        raise InvalidConfig(f"Namespace: {problem}").with_remedy(remedy) from exc


async def require_accepted(session: VaultSession) -> None:
    """Look up the token in use, unless that is known to take one of its uses; ProviderRefused with the remedy."""
    if session.has_use_limit and not session.is_refused and not session.has_expired:
        return
    await session.require_unwrapped()
    answer = await session.look_up_token()
    if not answer.ok:
        address = session.endpoint.address
        raise session.refusal(f"Vault at {address} refuses the token ({answer.reason}), so no leaf can be signed: ")


def change_warnings(session: VaultSession, now: datetime) -> tuple[Note, ...]:
    """Return a warning for each reason why the token will not last."""
    causes = _limits(session)
    lease = session.lease
    if lease and session.facts and _stays(session):
        if not lease.renewable:
            causes.append(f"cannot be renewed; no leaf can be signed after {format_time(now.timestamp() + lease.ttl)}")
        elif session.facts.lacks_period and not session.facts.explicit_max_ttl:
            causes.append("has no period, so it ends at the max_lease_ttl of Vault, by default after 32 days")
    name, remedy = session.source.name, session.source.lasting_remedy()
    return tuple(Note(NoteCode.VAULT_TOKEN_ENDS, f"{name} {cause}; {remedy}", reason=cause) for cause in causes)


def _limits(session: VaultSession) -> list[str]:
    facts = session.facts
    causes = []
    if session.has_use_limit:
        causes.append("allows only a limited number of requests (num_uses), and each leaf takes one")
    if facts and facts.has_parent and not facts.is_from_login:
        causes.append("was created without -orphan, so it ends together with the token that created it")
    if facts and facts.explicit_max_ttl and _stays(session):
        causes.append(f"ends {short_duration(facts.explicit_max_ttl)} after its creation (explicit_max_ttl)")
    return causes


def _stays(session: VaultSession) -> bool:
    """Return whether only a person replaces the token. A token from a login is in a file because a program writes it."""
    return not session.can_log_in or (session.facts is not None and not session.facts.is_from_login)


@dataclass(slots=True)
class TokenKeeper:
    """Keeps the token of a session alive."""

    session: VaultSession
    clock: Clock
    _life: float = 0.0  # seconds after the latest renewal; 0 before the first one
    _refused_renewal: Answer | None = None  # the latest one, unless a later one has succeeded
    _is_final: bool = False  # a renewal that was due has not prolonged the token
    _token_number: int = 0  # of the token that these facts describe

    @property
    def warnings(self) -> tuple[Fault, ...]:
        """The limits of the token, as one problem."""
        source, causes = self.session.source, _limits(self.session)
        if not causes:
            return ()
        reason = f"{source.name} {'; it also '.join(causes)}"
        return (Fault("VaultTokenLimited", reason, source.lasting_remedy()),)

    @property
    def renews_in(self) -> float:
        """Seconds until the next renewal; negative if it is overdue."""
        lease = self.session.lease
        return inf if lease is None else self._left(lease) - self._life * _RENEW_AT

    def expires_at(self, now: datetime) -> float | None:
        """Return the epoch seconds at which the token expires; None if it never does."""
        lease = self.session.lease
        return None if lease is None else now.timestamp() + self._left(lease)

    async def check(self, now: datetime) -> list[Fault]:
        """Renew the token if that is due, and warn of its end; ProviderRefused if Vault does not accept it."""
        if self.warnings:  # the operator may have followed the advice
            with suppress(InvalidConfig):
                await self.session.read_token_file()
        await require_accepted(self.session)
        if self._token_number != self.session.token_number:  # the new token may have a shorter life
            self._token_number = self.session.token_number
            self._life = 0.0
            self._refused_renewal = None
            self._is_final = False
        lease = self.session.lease
        if lease is None:
            return []
        # The operator may have repaired the policy. A retry must neither use up the token, nor cause logins.
        retries = self._refused_renewal and not self.session.has_use_limit and self.session.endpoint.login is None
        if self._life == 0.0 or self._is_due(lease) or retries:
            try:
                await self._renew(lease)
            except ProviderRefused as exc:  # the login
                return [Fault.of("VaultTokenExpiring", exc, self._end(lease, now))]
        return self._expiry_problems(now)

    def _left(self, lease: Lease) -> float:
        return lease.left(self.clock.monotonic())

    def _is_due(self, lease: Lease, share: float = _RENEW_AT) -> bool:
        return round(self._left(lease)) <= self._life * share

    def _end(self, lease: Lease, now: datetime) -> str:
        return f"no leaf can be signed after {format_time(now.timestamp() + self._left(lease))}"

    async def _renew(self, lease: Lease) -> None:
        """Renew the token, or log in again if that does not prolong its life."""
        if lease.renewable and not (self._is_final and self.session.has_use_limit):
            answer = await self.session.renew_token()
            if not answer.ok and answer != self._refused_renewal:
                _log.warning("cannot renew the Vault token", error=answer.reason)
            self._refused_renewal = None if answer.ok else answer
        self._is_final = self._is_due(lease) and not self._is_prolonged(lease)
        if self._is_final and self.session.can_log_in:
            await self.session.log_in()
            await require_accepted(self.session)
        life = 0.0 if self.session.lease is None else float(self.session.lease.ttl)
        self._life = life if self._is_prolonged(lease) else max(self._life, life)

    def _is_prolonged(self, before: Lease) -> bool:
        lease = self.session.lease
        return lease is None or round(self._left(lease) - self._left(before)) > 1  # one second for rounding

    def _expiry_problems(self, now: datetime) -> list[Fault]:
        """Warn about a token that will expire, if it was neither renewed nor replaced."""
        session = self.session
        lease = session.lease
        if lease is None or session.endpoint.login is not None:
            return []
        why = "reached its maximum life" if lease.renewable else "cannot be renewed"
        if self._refused_renewal:
            why = f"was not renewed ({self._refused_renewal.reason})"
        if session.endpoint.token_file is None:
            is_ending = not lease.renewable or bool(self._refused_renewal) or self._is_due(lease)
        else:
            is_ending = self._is_due(lease, _RENEW_AT if _stays(session) else _AGENT_IS_LATE_AT)
            why += ", and nothing has rewritten the file"
        reason = f"{session.source.name} {why}; {self._end(lease, now)}"
        return [Fault("VaultTokenExpiring", reason, self._expiry_remedy())] if is_ending else []

    def _expiry_remedy(self) -> Remedy:
        session = self.session
        replace = session.source.lasting_remedy()
        if self._refused_renewal and self._refused_renewal.denied:
            line = policy_line("post", RENEW_PATH)
            return outside(f"add this line to the policy of the Vault token: {line}").otherwise(replace)
        if not _stays(session):
            writer = outside(f"check the program that writes {session.endpoint.token_file}, such as Vault Agent")
            return writer.otherwise(replace, "if there is none")
        return replace
