"""The condition of each server: the results of its trials, and the faults whose severity depends on their age."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Iterator
from typing import NamedTuple

from caserver.common.awaiting import wait_at_most, within
from caserver.common.environment import Clock
from caserver.errors import CaserverError
from caserver.health.codes import READY_CODES, UPKEEP_CODES, finding, has_grace, lacks_upkeep_grace, replaced_code
from caserver.health.facts import Condition, Fault
from caserver.pki.checks import Severity
from caserver.server.acl.permissions import Caller
from caserver.server.authority.access.key_sets import KeySets
from caserver.server.authority.authority import Authority
from caserver.server.config.agent_config import AgentConfig
from caserver.server.node.leader_trial import LeaderTrial
from caserver.server.node.to_leader import LeaderClient
from caserver.server.operations.health import ConditionRead, ReadCondition
from caserver.server.operations.request import PEER_TIMEOUT
from caserver.server.operations.table import Handlers
from caserver.server.replication.log import Log


class OwnTrial(NamedTuple):
    """A trial that a higher room makes."""

    run: Callable[[], Awaitable[None]]
    faults: Callable[[], Iterable[Fault]]


class Conditions:
    """Describes this server, and asks the others."""

    def __init__(
        self,
        log: Log,
        *,
        authority: Authority,
        key_sets: KeySets,
        leader: Callable[[], LeaderClient],
        settings: Callable[[], AgentConfig],
        secret_trial: OwnTrial | None,
        membership: Callable[[], Iterable[Fault]],
        clock: Clock,
    ) -> None:
        """``membership`` returns the faults of a server without a leader, or without a vote."""
        self._log = log
        self._authority = authority
        self._key_sets = key_sets
        self._leader = leader
        self._settings = settings
        self._secret_trial = secret_trial
        self._membership = membership
        self._clock = clock
        self._leader_trial = LeaderTrial(log, leader=leader, clock=clock)
        self.handlers: Handlers = {ReadCondition: self._answer}

    async def own(self, request: ReadCondition) -> Condition:
        """Return the condition of this server."""
        if request.tries:
            fetches = [self._key_sets.fetch_now()] if self._log.leadership.is_leader else []
            openings = [self._secret_trial.run()] if self._secret_trial else []
            await asyncio.gather(self._authority.try_signing(), *fetches, *openings)
        elif self._authority.ability.is_due:  # in the second after a start, an election or a change
            await wait_at_most(self._clock, PEER_TIMEOUT / 2, self._authority.try_signing())
        settings = self._settings()
        return Condition(
            server=self._log.leadership.node,
            is_leader=self._log.leadership.is_leader,
            faults=(*self._membership(), *self._of_trials(names_methods=request.names_methods)),
            untried=self._authority.ability.unchecked,
            serves_https=settings.tls is not None and bool(settings.ports.https),
            writes_backups=settings.snapshot.dir is not None,
            is_trial_due=self._authority.ability.is_due,
        )

    async def of_other(self, server: str, request: ReadCondition) -> Condition | None:
        """Return the condition of another server; None if it does not answer."""
        asking = self._leader().ask(server, Caller(source=self._log.leadership.node), request)
        try:
            answer = await within(self._clock, request.operation.timeout if request.tries else PEER_TIMEOUT, asking)
        except (CaserverError, TimeoutError):
            return None
        return answer.condition

    def failures(self) -> Iterator[tuple[str, str]]:
        """Yield code and reason of the trials that have failed for long, for servers and commands of older releases.

        Below cluster level 5, a code that replaces a released one can reach the followers only in this way.
        """
        has_conditions = self._log.state.level >= ReadCondition.operation.level
        for fault in self._of_trials(names_methods=False):
            severity = finding(fault.code, "", "", lasted=fault.lasted).severity
            is_lasting = severity is Severity.FAILURE and fault.code not in READY_CODES
            if is_lasting or (replaced_code(fault.code) and not has_conditions):
                yield fault.code, fault.reason

    async def _answer(self, caller: Caller, request: ReadCondition) -> ConditionRead:
        """Add the way to the leader. A server that judges the cluster itself tries that way with its own requests."""
        own, faults = await asyncio.gather(self.own(request), self._leader_trial.faults())
        asker = self._log.leadership.releases.get(caller.source)
        # Release 0.5.0 takes these codes from the released route, and would show them twice.
        omitted = UPKEEP_CODES if asker and lacks_upkeep_grace(asker.version) else ()
        kept = (fault for fault in own.faults if fault.code not in omitted)
        return ConditionRead(own._replace(faults=(*kept, *faults)))

    def _of_trials(self, *, names_methods: bool) -> Iterator[Fault]:
        if self._secret_trial:
            yield from self._secret_trial.faults()
        in_ready = dict(self._authority.degraded)
        for symptom in (*self._authority.ability.symptoms, *self._authority.upkeep_symptoms):
            if has_grace(symptom.code) or symptom.code not in in_ready:
                yield Fault(symptom.code, symptom.reason, symptom.lasted)
        for fault in self._key_sets.faults() if self._log.leadership.is_leader else ():
            reason = "the keys of an auth method cannot be fetched; `caserver doctor` with acl:read names it"
            if names_methods:
                reason = f"the keys of the auth method {fault.method} cannot be fetched: {fault.reason}"
            yield Fault("KeySetStale" if fault.has_keys else "KeySetUnavailable", reason, fault.lasted)
