"""Checks the health of the CA provider in use, on the leader: its server, its token and its issuing certificate.

The provider says when the next check is due. Its problems are shown to operators and never stop the CA from signing.
"""

from __future__ import annotations

import asyncio

import structlog
from msgspec.structs import replace

from caserver.common.awaiting import first, wait_at_most, within
from caserver.common.environment import Clock
from caserver.errors import CaserverError, Corrupt, NotInitialized
from caserver.server.authority.ca_keys import CAKeys, Issuer
from caserver.server.providers.ports import Health
from caserver.server.raft.ports import Leadership
from caserver.server.state.log import Log
from caserver.server.state.stored.model import CAState, Index

TIMEOUT = 30.0  # seconds for one check
PAUSE_MIN, PAUSE_MAX = 1.0, 3600.0  # seconds between two checks
RETRY = 15.0  # seconds after a failed check

_log = structlog.get_logger("caserver.authority.provider_health")

_Version = tuple[int, Index]


def _version(state: CAState, _leadership: Leadership) -> _Version:
    """Select the version of the provider, its issuing certificate and its configuration."""
    return state.ca_epoch, state.configuration_index


class ProviderHealth:
    """The regular check and its latest result."""

    def __init__(self, log: Log, *, keys: CAKeys, clock: Clock) -> None:
        self._log = log
        self._keys = keys
        self._clock = clock
        self._signing_failed = asyncio.Event()
        self.latest = Health(PAUSE_MAX)
        self.issuer_missing = asyncio.Event()  # set while the issuing certificate is missing at the provider

    def report_failure(self) -> None:
        """Check soon, because the provider did not sign a leaf."""
        self._signing_failed.set()

    async def run(self) -> None:
        """Check the provider regularly until cancelled."""
        try:
            while True:
                version = _version(self._log.state, self._log.leadership)
                self._signing_failed.clear()
                pause = await self._check()
                await wait_at_most(
                    self._clock, pause, first(self._log.changed(_version, version), self._wait_for_failure())
                )
        finally:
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
            self._update(Health(RETRY, (("CATrouble", str(exc)),)))
            return RETRY
        health = await self._ask(issuer)
        self._update(health)
        return min(PAUSE_MAX, max(PAUSE_MIN, health.check_again_in))

    async def _ask(self, issuer: Issuer) -> Health:
        try:
            return await within(self._clock, TIMEOUT, issuer.provider.check_health(self._clock.now()))
        except TimeoutError:
            problem = ("ProviderUnavailable", f"the CA provider did not answer within {TIMEOUT:g} s")
        except CaserverError as exc:
            problem = (exc.kind, exc.detail)
        except Exception:  # noqa: BLE001 - a bug here must not stop the CA; it is logged with its traceback
            _log.exception("the health check of the CA provider failed, it will be repeated")
            problem = ("ProviderUnknown", "the health check of the CA provider failed, see the log of the leader")
        return replace(self.latest, check_again_in=RETRY, problems=(problem,), issuer_missing=False)

    def _update(self, health: Health) -> None:
        before, now = dict(self.latest.problems), dict(health.problems)
        for code in now.keys() - before.keys():
            _log.warning("the CA provider has a problem", code=code, reason=now[code])
        for code in before.keys() - now.keys():
            _log.info("a problem of the CA provider is solved", code=code)
        self.latest = health
        if health.issuer_missing:
            self.issuer_missing.set()
        else:
            self.issuer_missing.clear()
