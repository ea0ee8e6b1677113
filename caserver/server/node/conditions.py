"""The condition of each server: all its faults, after its trials."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Iterator, Sequence

from msgspec import Struct

from caserver.common.awaiting import wait_at_most, within
from caserver.common.environment import Clock, epoch_seconds
from caserver.errors import CaserverError
from caserver.health.codes import finding, is_in_ready, is_older, replaced_code
from caserver.health.facts import Condition, EmptyStart, SharedValue
from caserver.health.faults import Fault
from caserver.pki.checks import Severity
from caserver.server.acl.permissions import Caller
from caserver.server.authority.access.key_sets import KeySets
from caserver.server.authority.authority import Authority
from caserver.server.config.comparisons import COMPARISONS, OwnSettings, shared_values
from caserver.server.node.peer_trials import PeerTrials
from caserver.server.node.to_leader import LeaderClient
from caserver.server.operations import former_health
from caserver.server.operations.health import ConditionRead, ReadCondition
from caserver.server.operations.request import PEER_TIMEOUT
from caserver.server.operations.table import Handlers
from caserver.server.replication.log import Log


class Renaming(Struct, frozen=True):
    """A start of this server with another datacenter."""

    former: str
    at: int  # epoch seconds


class Conditions:
    """Describes this server, and asks the others."""

    def __init__(
        self,
        log: Log,
        *,
        authority: Authority,
        key_sets: KeySets,
        leader: Callable[[], LeaderClient],
        own_settings: Callable[[], OwnSettings],
        renaming: Renaming | None,
        empty_start: EmptyStart | None,
        try_start: Callable[[], Awaitable[None]] | None,
        of_server: Callable[[], Iterable[Fault]],
        of_state: Callable[[], Sequence[Fault]],
        clock: Clock,
    ) -> None:
        """``of_state`` returns the faults that are the same on every server, and ``of_server`` the others."""
        self._log = log
        self._authority = authority
        self._key_sets = key_sets
        self._leader = leader
        self._own_settings = own_settings
        self._renaming = renaming
        self._empty_start = empty_start
        self._try_start = try_start
        self._of_server = of_server
        self.of_state = of_state
        self._clock = clock
        self.peer_trials = PeerTrials(log, leader=leader, clock=clock)
        self.handlers: Handlers = {ReadCondition: self._answer}

    async def own(self, request: ReadCondition) -> Condition:
        """Return the condition of this server."""
        if request.tries:
            fetches = [self._key_sets.fetch_now()] if self._log.leadership.is_leader else []
            openings = [self._try_start()] if self._try_start else []
            await asyncio.gather(self._authority.try_signing(), *fetches, *openings)
        elif self._authority.ability.is_stale:  # the regular trial comes a second later
            await wait_at_most(self._clock, PEER_TIMEOUT / 2, self._authority.try_signing())
        own = self._own_settings()
        settings, shared = own.config, shared_values(own)
        return Condition(
            server=self._log.leadership.node,
            is_leader=self._log.leadership.is_leader,
            faults=tuple(self._faults(names_methods=request.names_methods)),
            untried=self._authority.ability.unchecked,
            serves_https=settings.tls is not None and bool(settings.ports.https),
            writes_backups=settings.snapshot.dir is not None,
            is_trial_due=self._authority.ability.is_due,
            seals_secret=settings.sealing is not None,
            blocked_paths=settings.http.block_endpoints,
            write_from=tuple(map(str, settings.http.write_from)),
            shared=tuple(SharedValue(key, value, COMPARISONS[key].harm) for key, value in shared.items()),
            datacenter=settings.datacenter,
            former_datacenter=self._former_datacenter(),
            link_faults=tuple(self._log.leadership.link_faults.values()),
            hosts_of_servers=self._hosts_of_servers(),
            unstable=self._log.leadership.unstable,
            empty_start=self._empty_start,
        )

    def _hosts_of_servers(self) -> tuple[tuple[str, str], ...]:
        """Return the host of this server, and that at which each connected peer has answered."""
        leadership = self._log.leadership
        connected = {leadership.node, *(name for name, is_linked in leadership.peers.items() if is_linked)}
        return tuple((name, each.host.lower()) for name, each in leadership.addresses.items() if name in connected)

    def _former_datacenter(self) -> str:
        """Return the datacenter before the latest change, as long as leaves with it can be valid."""
        renaming, configuration = self._renaming, self._log.state.configuration
        if renaming is None or configuration is None:
            return ""
        age = epoch_seconds(self._clock) - renaming.at
        return renaming.former if 0 <= age < configuration.stored.effective.leaf_ttl else ""

    async def of_other(self, server: str, request: ReadCondition) -> Condition | None:
        """Return the condition of another server; None if it does not answer."""
        asking = self._leader().ask(server, Caller(source=self._log.leadership.node), request)
        try:
            answer = await within(self._clock, request.operation.timeout if request.tries else PEER_TIMEOUT, asking)
        except CaserverError, TimeoutError:
            return None
        return answer.complete or answer.condition.read()

    async def datacenter_of(self, server: str) -> str | None:
        """Return the datacenter of another server; None if it does not answer, and empty if its release does not tell."""
        condition = await self.of_other(server, ReadCondition(tries=False, names_methods=False))
        return condition and condition.datacenter

    def for_older(self, found: Iterable[Fault]) -> list[Fault]:
        """Return the faults for the released routes: those of ``ready``, and the trials that have failed for long."""
        return [*(fault for fault in found if is_in_ready(fault.code)), *self._failed_trials()]

    def _failed_trials(self) -> Iterator[Fault]:
        """Below cluster level 5, a code that replaces a released one can reach the followers only in this way."""
        has_conditions = self._log.state.level >= ReadCondition.operation.level
        for fault in self._faults(names_methods=False):
            severity = finding(fault.code, "", "", lasted=fault.lasted).severity
            is_due = severity is Severity.FAILURE or (replaced_code(fault.code) and not has_conditions)
            if is_due and not is_in_ready(fault.code):
                yield fault

    async def _answer(self, caller: Caller, request: ReadCondition) -> ConditionRead:
        """Add the ways to the leader and back. A server that judges the cluster itself tries its ways with its own requests."""
        own, faults = await asyncio.gather(self.own(request), self.peer_trials.faults(caller.source))
        own = own._replace(faults=(*own.faults, *faults))
        asker = self._log.leadership.releases.get(caller.source)
        former = former_health.Condition.of(own)
        return ConditionRead(former) if asker is None or is_older(asker.version) else ConditionRead(former, own)

    def _faults(self, *, names_methods: bool) -> Iterator[Fault]:
        yield from self._of_server()
        for fault in self._key_sets.faults() if self._log.leadership.is_leader else ():
            reason = "the keys of an auth method cannot be fetched; `caserver doctor` with acl:read names it"
            if names_methods:
                reason = f"the keys of the auth method {fault.method} cannot be fetched: {fault.reason}"
            yield Fault("KeySetStale" if fault.has_keys else "KeySetUnavailable", reason, lasted=fault.lasted)
