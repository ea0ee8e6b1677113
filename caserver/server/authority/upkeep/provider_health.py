"""Checks the health of the CA provider in use, on the leader: its server, its token and its issuing certificate.

The provider says when the next check is due. Its problems are shown to operators and never stop the CA from signing.
Whether the provider signs is the question of ``signing_trials``.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable

import structlog
from msgspec import Struct
from msgspec.structs import replace

from caserver.common.awaiting import first, wait_at_most, within
from caserver.common.environment import Clock
from caserver.errors import CaserverError, Corrupt, NotInitialized
from caserver.health.faults import Fault
from caserver.server.authority.ca_keys import CAKeys, Issuer
from caserver.server.providers.ports import Health
from caserver.server.raft.ports import Leadership
from caserver.server.replication.log import Log
from caserver.server.state.stored.model import CAState, Index

TIMEOUT = 30.0  # seconds for one check
PAUSE_MIN = 1.0  # seconds between two checks
PAUSE_MAX = 24 * 3600.0
RETRY = 15.0  # seconds after a failed check

_log = structlog.get_logger("caserver.authority.provider_health")

_Version = tuple[int, Index]


def _version(state: CAState, _leadership: Leadership) -> _Version:
    """Select the version of the provider, its issuing certificate and its configuration."""
    return state.ca_epoch, state.configuration_index


class Ability(Struct, frozen=True):
    """The ability of this server to sign, by its latest trial and health check."""

    faults: tuple[Fault, ...]
    unchecked: str  # why no trial was made; empty if one was, or if there is no root yet
    is_due: bool = False  # the first trial with the present role, issuer and configuration is still to come
    is_doubted: bool = False  # a leaf has failed since the latest trial, which had worked

    @property
    def is_stale(self) -> bool:
        """Whether a verdict should wait for a new trial."""
        return self.is_due or self.is_doubted


class AgingFaults:
    """The present faults of one source. The age of a code goes on when its reason changes."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._faults: dict[str, Fault] = {}  # by code
        self._since: dict[str, float] = {}  # monotonic

    def present(self) -> tuple[Fault, ...]:
        """Return the faults with their ages."""
        now = self._clock.monotonic()
        return tuple(fault._replace(lasted=now - self._since[code]) for code, fault in self._faults.items())

    def update(self, faults: Iterable[Fault]) -> bool:
        """Replace the faults, and log the difference; return whether a code has come or gone."""
        before = self._faults
        self._faults = {fault.code: fault for fault in faults}
        self._since = {code: self._since.get(code, self._clock.monotonic()) for code in self._faults}
        for code in self._faults.keys() - before.keys():
            _log.warning("the CA provider has a problem", code=code, reason=self._faults[code].text)
        for code in before.keys() - self._faults.keys():
            _log.info("a problem of the CA provider is solved", code=code)
        return before.keys() != self._faults.keys()


class ProviderHealth:
    """The regular check and its latest result."""

    def __init__(self, log: Log, *, keys: CAKeys, clock: Clock) -> None:
        self._log = log
        self._keys = keys
        self._clock = clock
        self._signing_failed = asyncio.Event()
        self._is_running = False
        self._asked = asyncio.Event()
        self._answered = asyncio.Event()
        self.faults = AgingFaults(clock)
        self.doubt = asyncio.Event()  # set when the result of the latest trial may be stale
        self.failed_leaves = 0  # so far
        self.latest = Health(PAUSE_MAX)
        self.issuer_missing = asyncio.Event()  # set while the issuing certificate is missing at the provider

    def report_failure(self) -> None:
        """Check soon, because the provider did not sign a leaf."""
        self.failed_leaves += 1
        self._signing_failed.set()
        self.doubt.set()

    def check_now(self) -> None:
        """Start a check at once, if this server leads."""
        self._answered.clear()
        self._asked.set()

    async def checked(self) -> None:
        """Wait for the result of ``check_now``."""
        if self._is_running:
            await self._answered.wait()

    async def run(self) -> None:
        """Check the provider regularly until cancelled."""
        self._is_running = True
        try:
            while True:
                version = _version(self._log.state, self._log.leadership)
                self._signing_failed.clear()
                self._asked.clear()
                pause = await self._check()
                if not self._asked.is_set():
                    self._answered.set()
                changed = self._log.changed(_version, version)
                await wait_at_most(self._clock, pause, first(changed, self._wait_for_failure(), self._asked.wait()))
        finally:
            self._is_running = False
            self._answered.set()
            self._update(Health(PAUSE_MAX))

    async def _wait_for_failure(self) -> None:
        await self._clock.sleep(PAUSE_MIN)
        await self._signing_failed.wait()

    async def _check(self) -> float:
        """Check once and return the seconds until the next check."""
        try:
            issuer = self._keys.issuer(self._log.state)
        except NotInitialized:
            return RETRY  # shown as CANotInitialized
        except (CaserverError, Corrupt) as exc:
            self._update(Health(RETRY, (Fault.of("CATrouble", exc),)))
            return RETRY
        health = await self._ask(issuer)
        self._update(health)
        return min(PAUSE_MAX, max(PAUSE_MIN, health.check_again_in))

    async def _ask(self, issuer: Issuer) -> Health:
        try:
            return await within(self._clock, TIMEOUT, issuer.provider.check_health(self._clock.now()))
        except TimeoutError:
            fault = Fault("ProviderUnavailable", f"the CA provider did not answer within {TIMEOUT:g} s")
        except CaserverError as exc:
            fault = Fault.of(exc.kind, exc)
        except Exception:  # noqa: BLE001 - a bug here must not stop the CA; it is logged with its traceback
            _log.exception("the health check of the CA provider failed, it will be repeated")
            fault = Fault("ProviderUnknown", "the health check of the CA provider failed")
        return replace(self.latest, check_again_in=RETRY, problems=(fault,), issuer_missing=False)

    def _update(self, health: Health) -> None:
        if self.faults.update((*health.problems, *health.warnings)):
            self.doubt.set()
        self.latest = health
        if health.issuer_missing:
            self.issuer_missing.set()
        else:
            self.issuer_missing.clear()
