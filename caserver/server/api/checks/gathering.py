"""Collects the facts for the rules of health. A part that cannot be read is noted, and hides no other part."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from datetime import timedelta
from typing import TYPE_CHECKING, Any

from msgspec import json

from caserver.common.awaiting import within
from caserver.common.environment import epoch_seconds
from caserver.errors import CaserverError, ConnectDisabled, NoLeader, Unavailable
from caserver.health.algorithms import has_unusual_root
from caserver.health.facts import HOSTS, NO_ACL_READ, REPORTS, Facts, Gap, LoginRisk, ManagementToken
from caserver.health.faults import Fault
from caserver.remedies import outside
from caserver.server.acl.issuers.risks import stored_risks
from caserver.server.acl.permissions import ACL_READ, AGENT_READ, SERVICE_WRITE, Caller, Permission
from caserver.server.api.call import Call, NodeView
from caserver.server.api.documents.ca import Cleanups, Forecast, Roots, instant, render
from caserver.server.api.documents.debug_config import debug_config
from caserver.server.api.documents.hosts import HostsStatus
from caserver.server.api.documents.servers import Health
from caserver.server.api.freshness import reached
from caserver.server.api.handlers import algorithms, connect_ca, holders, hosts, jwts, operator, upgrade
from caserver.server.api.handlers.holders import Holders
from caserver.server.api.handlers.revocation import RevocationStatus
from caserver.server.api.handlers.upgrade import UpgradeStatus
from caserver.server.api.options import Options
from caserver.server.api.route import Handler
from caserver.server.authority.cluster_servers import servers
from caserver.server.authority.upkeep.forecast import notice
from caserver.server.holders import lost_hosts
from caserver.server.node.survey import Survey
from caserver.server.operations.ca import Expiry, ReadCleanups, ReadForecast, ReadRevocation
from caserver.server.operations.cluster import ReadIndex, ReadServers
from caserver.server.operations.health import ReadCondition
from caserver.server.operations.request import PEER_TIMEOUT, Request
from caserver.server.raft.ports import Leadership
from caserver.server.state.machine.revocation import is_unfinished
from caserver.server.state.stored.acl import INITIAL_DESCRIPTION, MANAGEMENT_ID

if TYPE_CHECKING:
    from caserver.common.answers import ca

AskLeader = Callable[[Request[Any]], Awaitable[Any]]

_OWN_READ = Call(Options(stale=True), remote="")
_OF_LEADER = "what only the leader knows"


@dataclass
class Shown:
    """The documents behind those facts that ``?details`` also sends."""

    health: Health | None = None
    forecast: Forecast | None = None
    upgrade: UpgradeStatus | None = None
    hosts: HostsStatus | None = None
    holders: Holders | None = None
    revocation: RevocationStatus | None = None


class Gathering:
    """One look at the cluster, from this server."""

    def __init__(
        self,
        node: NodeView,
        ask_leader: AskLeader,
        may: Callable[[Permission], bool],
        survey: Callable[[], Awaitable[Survey | None]],
        *,
        tries: bool = False,
    ) -> None:
        """``may`` says what the caller may read. ``tries``: the servers make their trials now."""
        self._node = node
        self._ask_leader = ask_leader
        self._may = may
        self._survey = survey
        self._tries = tries
        self.shown = Shown()
        no_roots: ca.Roots = {"ActiveRootID": "", "TrustDomain": "", "Roots": []}
        self._facts = Facts(instant(epoch_seconds(node.clock)), node.log.state.level, no_roots, is_led=False)

    async def facts(self) -> Facts:
        """Return the facts. The trials come first, so that no other part shows a fault that they have found repaired."""
        facts = self._facts
        leadership = self._node.log.leadership
        silent = await self._read_conditions()
        if self._node.log.leadership.leader is not None:  # otherwise a request would wait for an election
            with self._part(_OF_LEADER):
                await self._read_leader()
        if not facts.is_led:
            await self._read_without_leader(leadership)
        self._note_silent(silent)
        await self._read_state()
        self._read_tokens()
        self._read_logins()
        with self._part(REPORTS):
            await self._read_holders()
        facts.now = instant(epoch_seconds(self._node.clock))
        return facts

    @contextmanager
    def _part(self, subject: str) -> Iterator[None]:
        try:
            yield
        except CaserverError as exc:
            self._facts.unread[subject] = Gap(exc.detail)

    async def _read_conditions(self) -> set[str]:
        """Read the conditions of the servers; return the names of those that have given none."""
        node = self._node
        request = ReadCondition(self._tries, names_methods=self._may(ACL_READ))
        peers, leader = node.log.leadership.peers, node.log.leadership.leader
        is_known = self._facts.level >= request.operation.level
        asking = [
            node.conditions.of_other(name, request)
            for name in sorted(peers)
            if is_known and (peers[name] or name == leader)
        ]
        answers = await asyncio.gather(node.conditions.own(request), *asking)
        self._facts.conditions = [condition for condition in answers if condition]
        return set(peers) - {condition.server for condition in self._facts.conditions}

    def _note_silent(self, silent: set[str]) -> None:
        """Note the servers whose trials are unknown, unless another check names them or they have no credentials of their own."""
        facts = self._facts
        healthy = {server["Name"] for server in facts.servers if server["Healthy"]}
        root = self._node.log.state.active_root
        if facts.level >= ReadCondition.operation.level:
            facts.silent = sorted(silent & healthy)
        elif self._node.settings().sealing or (root is not None and root.backend and not root.key_name):
            facts.unasked = sorted(silent & healthy)

    async def _read_leader(self) -> None:
        node = self._node
        facts = self._facts
        index = await index_of_leader(node)
        try:
            await reached(node, index)
        except Unavailable:
            facts.lag = f"{node.node_name} lacks the latest changes"
        found = await self._ask_leader(ReadServers())
        try:
            expiries = (*(await self._ask_leader(ReadForecast())).expiries, *node.certificates())
        except ConnectDisabled:
            expiries = tuple(node.expiries())
            facts.of_leader = [_without_connect(node.log.leadership.leader or "the leader")]
        self.shown.health, _ = await asyncio.gather(operator.health_of(node, found), self._read_forecast(expiries))
        facts.health = _plain(self.shown.health)
        facts.is_led = True
        status = await node.raft.status()
        peers = status.peers
        facts.clocks = {name: peer.clock_ahead for name, peer in peers.items() if peer.listed and peer.connected}
        facts.heard = [each.name for each in servers(status, now=node.clock.now().timestamp()).servers if each.healthy]
        if node.log.state.cleanups:
            facts.cleanups = _plain(Cleanups.from_attributes(await self._ask_leader(ReadCleanups())))["Cleanups"]
        if is_unfinished(node.log.state):
            with suppress(CaserverError):  # as below cluster level 5; the finding remains, without step and blockers
                report = await self._ask_leader(ReadRevocation(counts=False))
                revocation = RevocationStatus.of(report, node.log.state)
                if revocation.root_ids:
                    self.shown.revocation = revocation
                    facts.revocation = _plain(revocation)

    async def _read_without_leader(self, at_start: Leadership) -> None:
        node = self._node
        facts = self._facts
        leadership = node.log.leadership  # the thread of Raft can change it between any two reads
        if leadership.leader is not None and _OF_LEADER in facts.unread:
            facts.leader_fault = facts.unread[_OF_LEADER].reason
            facts.is_cut_off = follows_same_leader(at_start, leadership)
        else:
            facts.unread[_OF_LEADER] = Gap("no leader is known")
        await self._read_forecast(node.expiries())
        with self._part("the servers"):
            found = servers(await node.raft.status(), now=node.clock.now().timestamp())
            self.shown.health = await operator.health_of(node, found)
            facts.health = _plain(self.shown.health)

    async def _read_forecast(self, known: Sequence[Expiry]) -> None:
        expiries, unchecked = await connect_ca.with_other_servers(self._node, known)
        now = epoch_seconds(self._node.clock)
        self.shown.forecast = Forecast.of(expiries, now, unchecked=unchecked)
        self._facts.forecast = _plain(self.shown.forecast)
        self._facts.notices = {
            expiry.subject: timedelta(seconds=seconds).days for expiry in expiries if (seconds := notice(expiry, now))
        }

    async def _read_state(self) -> None:
        node = self._node
        facts = self._facts
        facts.bundle = _plain(Roots.of(node.log.state))
        facts.of_state = node.conditions.of_state()
        facts.problems = _plain(node.ready().degraded)
        self.shown.upgrade = upgrade.status_of(node, node.log.state.level)
        facts.upgrade = _plain(self.shown.upgrade)
        facts.keyring = await self._answer_of(operator.get_keyring)
        facts.issuer = await self._answer_of(jwts.get_issuer)
        if self._tries or has_unusual_root(facts.bundle["Roots"]):
            facts.algorithms = await self._answer_of(algorithms.get_algorithms)
        _, services = await node.inventory.read()
        facts.services = sorted(services.by_name)
        if self._may(AGENT_READ.of(node.node_name)):
            settings = debug_config(node.settings(), node.gate.mode, 0.0, len(node.log.leadership.servers))
            facts.settings = settings | {"Backups": "off" if node.settings().snapshot.dir is None else "on"}

    async def _read_holders(self) -> None:
        node = self._node
        facts = self._facts
        survey = await self._survey()
        if survey is None:
            facts.uncounted_on = node.node_name
            return
        if facts.bundle["Roots"]:
            self.shown.holders = holders.holders_of(node, survey)
            facts.holders = _plain(self.shown.holders)
        if not node.gate.mode.enabled:  # no host can join
            return
        calls = lost_hosts.still_calling(node.log.state, survey.census.lost_hosts, survey.timing.now)
        facts.lost_hosts = lost_hosts.shown(calls)  # a join needs no new census to end the warning
        if self._may(ACL_READ):
            self.shown.hosts = await hosts.status_of(node, node.log.state.acl, survey)
            facts.hosts = _plain(self.shown.hosts)
        else:
            facts.unread[HOSTS] = NO_ACL_READ

    def _read_tokens(self) -> None:
        node = self._node
        self._facts.signs_for_anybody = not node.gate.would_refuse(Caller(), SERVICE_WRITE)
        restored = node.log.state.restored_index
        if restored and node.gate.mode.enabled and self._may(ACL_READ):
            self._facts.tokens = sorted(
                ManagementToken(accessor_id, token.create_index <= restored, token.description == INITIAL_DESCRIPTION)
                for accessor_id, token in node.log.state.acl.tokens.items()
                if MANAGEMENT_ID in token.policies and not token.is_expired(node.gate.now())
            )

    def _read_logins(self) -> None:
        risks = stored_risks(self._node.log.state.acl)
        self._facts.login_risks = risks if self._may(ACL_READ) else sorted({LoginRisk(risk.code) for risk in risks})

    async def _answer_of(self, handler: Handler) -> Any:
        """Return the answer of a route that needs only the state of this server."""
        body = (await handler(self._node, _OWN_READ)).body
        return json.decode(body.plain) if body else {}


async def index_of_leader(node: NodeView) -> int:
    """Return the index that a read needs. A read would wait long for a leader that hangs, but a verdict must name that in time."""
    seconds = node.settings().rpc_hold_timeout + PEER_TIMEOUT
    try:
        return (await within(node.clock, seconds, node.leader.execute(Caller(), ReadIndex()))).index
    except TimeoutError, NoLeader:
        raise Unavailable(f"{node.node_name} gets no answer from the leader") from None


def follows_same_leader(before: Leadership, now: Leadership) -> bool:
    """Return whether one other server was the leader all the time. Only then does a failed request show a broken connection.

    Each handover or election makes some requests fail, and that must raise no alarm.
    """
    return now.leader not in {None, now.node} and (now.leader, now.term) == (before.leader, before.term)


def _without_connect(leader: str) -> Fault:
    remedy = outside(f"set connect {{ enabled = true }} in the files of all servers, and restart {leader}")
    return Fault("CATrouble", f"{leader} leads, but runs no CA, because its setting connect.enabled is false", remedy)


def _plain(document: object) -> Any:
    """Return a document as a client gets it."""
    return json.decode(render(document))
