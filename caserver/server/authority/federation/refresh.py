"""Keeps the bundles of partners current, on the leader. A failure leaves the last good bundle, and becomes a problem."""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass, field
from functools import lru_cache, partial

import structlog

from caserver.common.awaiting import first
from caserver.common.environment import Clock, Entropy, epoch_seconds
from caserver.common.text.quoting import printable
from caserver.common.text.times import format_time
from caserver.errors import CaserverError
from caserver.health.faults import Fault
from caserver.pki.certificates import describe
from caserver.pki.keys import encode_pem
from caserver.pki.spiffe_bundle import Owner, own_roots
from caserver.remedies import outside, replace_partner_file, run, runbook
from caserver.server.acl.permissions import Caller
from caserver.server.authority.federation.endpoints import Download, Fetcher, FetchFailed, interval
from caserver.server.operations.federation import Fetched, PartnersRead, ReadPartners
from caserver.server.operations.table import Handlers
from caserver.server.raft.ports import Leadership
from caserver.server.replication.log import Log, commit
from caserver.server.state.machine.federation_apply import partner_named, partners_of
from caserver.server.state.stored.commands import RefreshPartner
from caserver.server.state.stored.federation import PARTNERS_MAX, Partner
from caserver.server.state.stored.model import CAState
from caserver.server.state.views.partner_views import REFRESH_HINT, arrears, confirmed_by

FAILING_FOR = 15.0  # seconds after which failed fetches are a problem; an election at the partner takes less
BEHIND_FOR = 60.0  # seconds in which a partner should have confirmed a change
# Each change wakes all hosts. So a bundle with this many changes within so many seconds is fetched less often.
RESTLESS_CHANGES, RESTLESS_WITHIN, RESTLESS_EVERY = 10, 600.0, 30.0
FILE_NOTICE = 30 * 86400  # seconds before the last root in a file expires

_Key = tuple[str, int]  # trust domain, and when it was added

_log = structlog.get_logger("caserver.authority.federation")


def _followed(state: CAState, _leadership: Leadership) -> list[_Key]:
    """Select the partners that have an endpoint."""
    return [(each.trust_domain, each.added_at) for each in partners_of(state) if each.endpoint.urls]


def expires_at(partner: Partner) -> int | None:
    """Return when the last root of a partner expires; None without roots."""
    return _last_end(partner.bundle.roots)


@lru_cache(maxsize=2 * PARTNERS_MAX)  # for each check of health
def _last_end(roots: tuple[bytes, ...]) -> int | None:
    return max((describe(encode_pem("CERTIFICATE", each)).not_after for each in roots), default=None)


@lru_cache(maxsize=2 * PARTNERS_MAX)
def _foreign_root(roots: tuple[bytes, ...], domain: str) -> str:
    """Name a root that `caserver partners add` would leave out. Earlier releases stored it, and the partner may depend on it."""
    return next(iter(own_roots(roots, Owner(domain))[1]), "")


@dataclass
class _Progress:
    """The fetches from one partner in this term. The other times are monotonic."""

    fetcher: Fetcher
    fetched_at: int = 0
    fault: Fault | None = None
    failing_since: float | None = None
    behind_since: float | None = None
    changed_at: deque[float] = field(default_factory=lambda: deque(maxlen=RESTLESS_CHANGES))

    @property
    def error(self) -> str:
        """The fault for the list of partners. Only a finding can give a command the user's flags."""
        if self.fault is None:
            return ""
        return self.fault.reason if self.fault.remedy and self.fault.remedy.commands else self.fault.text

    def is_restless(self, now: float) -> bool:
        return len(self.changed_at) == RESTLESS_CHANGES and now - self.changed_at[0] < RESTLESS_WITHIN


class Refresh:
    """Fetches each bundle regularly while this server leads."""

    def __init__(self, log: Log, *, download: Download, clock: Clock, entropy: Entropy) -> None:
        self._log, self._download, self._clock, self._entropy = log, download, clock, entropy
        self._progress: dict[_Key, _Progress] = {}
        self._term = 0  # of the progress
        self.handlers: Handlers = {ReadPartners: self._read}

    async def run(self) -> None:
        """Follow the partners until cancelled. A restore starts this again, and must not hide a failing link."""
        if self._term != self._log.leadership.term:
            self._term, self._progress = self._log.leadership.term, {}
        try:
            while True:
                keys = _followed(self._log.state, self._log.leadership)
                self._progress = {key: self._progress.get(key) or self._begin() for key in keys}
                await first(self._log.changed(_followed, keys), *map(self._follow, keys))
        finally:
            if not self._log.leadership.is_leader:
                self._progress = {}

    def faults(self, *, named: bool) -> tuple[Fault, ...]:
        """Return one fault for each code, with the remedy of its first partner. Only operators may read ``named`` ones."""
        state, found = self._log.state, dict[str, list[Fault]]()
        for partner in partners_of(state) if self._log.leadership.is_leader else ():
            lag = self._lag(state, partner)
            for fault in filter(None, [self._staleness(partner), Fault("PartnerBehind", lag) if lag else None]):
                found.setdefault(fault.code, []).append(
                    fault._replace(reason=f"{partner.trust_domain}: {fault.reason}")
                )
        if not named:
            return tuple(Fault(code, "a partner has a problem", run("partners", to="see which one")) for code in found)
        return tuple(map(_joined, found.values()))

    def _staleness(self, partner: Partner) -> Fault | None:
        stale = partial(Fault, "PartnerBundleStale")
        replace = replace_partner_file(partner.trust_domain)
        progress = self._progress.get((partner.trust_domain, partner.added_at))
        if progress and self._has_lasted(progress.failing_since, FAILING_FOR):
            return progress.fault
        if partner.is_from_backup:
            return None if partner.endpoint.urls else stale("its file came from a backup", replace)
        if partner.remote is None and (foreign := _foreign_root(partner.bundle.roots, partner.trust_domain)):
            again = runbook("partners", to="add the partner again with its endpoint, and the flag -replace")
            return stale(f"its stored bundle {foreign}", again if partner.endpoint.urls else replace)
        end, now = expires_at(partner), epoch_seconds(self._clock)
        if end is not None and not partner.endpoint.urls and end < now + FILE_NOTICE:
            return stale(f"the roots of its file end at {format_time(end)}", replace)
        if (end or 0) > now or (end is None and partner.remote is None and partner.bundle.jwt_keys):
            return None
        remove = run("partners remove", partner.trust_domain)
        remedy = outside(f"tell the operator of {partner.trust_domain}").otherwise(
            remove, "only if it is gone for good"
        )
        return stale("it has no valid root", remedy)

    def _lag(self, state: CAState, partner: Partner) -> str:
        progress = self._progress.get((partner.trust_domain, partner.added_at))
        confirmed = confirmed_by(partner)
        allowed = BEHIND_FOR if confirmed and confirmed.authorities else BEHIND_FOR + REFRESH_HINT  # by another profile
        is_late = progress is not None and self._has_lasted(progress.behind_since, allowed)
        return ", ".join(arrears(state, partner)) if is_late else ""

    def _has_lasted(self, since: float | None, seconds: float) -> bool:
        return since is not None and self._clock.monotonic() - since >= seconds

    async def _read(self, _caller: Caller, _request: ReadPartners) -> PartnersRead:
        await self._log.barrier()
        fetched = {domain: Fetched(each.fetched_at, each.error) for (domain, _), each in self._progress.items()}
        return PartnersRead(self._log.state.index, fetched)

    def _begin(self) -> _Progress:
        return _Progress(Fetcher(self._download, clock=self._clock, entropy=self._entropy))

    def _partner(self, key: _Key) -> Partner | None:
        found = partner_named(self._log.state, key[0])
        return found if found and found.added_at == key[1] else None

    async def _follow(self, key: _Key) -> None:
        progress = self._progress[key]
        while (partner := self._partner(key)) is not None:
            began = self._clock.monotonic()
            fault = await self._attempt(partner, progress)
            if fault != progress.fault and fault:
                _log.warning("cannot fetch the whole bundle of a partner", partner=key[0], error=fault.text)
            elif fault != progress.fault:
                _log.info("fetched the bundle of a partner again", partner=key[0])
            partner = self._partner(key) or partner
            progress.fault = fault
            progress.failing_since = _since(progress.failing_since, began, lasts=bool(fault))
            progress.behind_since = _since(progress.behind_since, began, lasts=bool(arrears(self._log.state, partner)))
            await self._clock.sleep(max(interval(partner), RESTLESS_EVERY if progress.is_restless(began) else 0))

    async def _attempt(self, partner: Partner, progress: _Progress) -> Fault | None:
        """Fetch and store a bundle; return why that failed or what is left out."""
        try:
            result = await progress.fetcher.fetch(partner, self._log.state)
            bundle, remote = result.bundle, result.remote
            if (bundle, remote) != (partner.bundle, partner.remote) or partner.is_from_backup:
                at = epoch_seconds(self._clock)
                await commit(self._log, RefreshPartner(at, partner.trust_domain, partner.added_at, bundle, remote))
        except FetchFailed as exc:
            return exc.fault
        except CaserverError as exc:
            return Fault.of("PartnerBundleStale", exc)
        except Exception:  # noqa: BLE001 - no answer of a partner may stop this server; logged with its traceback
            _log.exception("cannot read the bundle of a partner", partner=partner.trust_domain)
            return Fault("PartnerBundleStale", "internal error", outside("read the log of the leader"))
        if (bundle.roots, bundle.jwt_keys) != (partner.bundle.roots, partner.bundle.jwt_keys):
            counts = {"roots": len(bundle.roots), "jwt_keys": len(bundle.jwt_keys)}
            _log.info("the bundle of a partner has changed", partner=partner.trust_domain, **counts)
            progress.changed_at.append(self._clock.monotonic())
        progress.fetched_at = epoch_seconds(self._clock)
        tell = outside(f"tell the operator of {partner.trust_domain}")
        return Fault("PartnerBundleStale", printable(result.fault), tell) if result.fault else None


def _joined(faults: list[Fault]) -> Fault:
    """Return the first fault with the reasons of all. A partner with another remedy keeps it in its reason."""
    head = faults[0]
    return head._replace(reason="; ".join(each.reason if each.remedy == head.remedy else each.text for each in faults))


def _since(before: float | None, now: float, *, lasts: bool) -> float | None:
    return None if not lasts else now if before is None else before
