"""Checks the invariants of the mesh each second, and whenever an agent publishes identities.

* health: a service whose agent reports health has a leaf that is valid now.
* accepted: these services accept each other, with both verifiers.
* withdrawn: a withdrawn root leaves each host that hears of it, and never returns.
* revoked: after a revocation, no root of the servers accepts the stolen leaf (``changes.py``).
* foreign: a root that a service writes into its files reaches no other service.
* given: no machine gets a token or a leaf for a service that it was not given.
* recovered: two minutes after the last fault, and from then on, every service has a working leaf and reports health.
* granted: by then, each leaf has exactly the names of its service and host, and none is older than a ``renew``.
* traded: no agent replaces a working leaf by a broken one.

Each exemption has a name that begins with "exempt", and is counted like the checks.
"""

from __future__ import annotations

import json
from collections import defaultdict
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from caserver.server.state.stored.commands import ActivateRoot, PruneRoots, RestoreCommit
from tests.sim.mesh.host import Held, Host
from tests.sim.mesh.verifiers import Certificate, Certificates, by_both, by_search, from_pem

if TYPE_CHECKING:
    from tests.sim.mesh.world import World

NOTICE = 70.0  # seconds until an agent reports silent servers: 36 for its own, 30 for the others
FILES = 5.5  # seconds between two checks of the files by the agent
_HEARING = 1.5  # seconds; agents pause for one between two blocking queries
_RESTING = 6.5  # seconds; after an answer they pause for up to six, while a command is about to end
_WRITING = 0.1  # seconds from an answer to the files


@dataclass
class _Seen:
    """The past of one disk. Times are those of ``MeshLoop.lived``."""

    started_at: float = 0.0
    answered_at: float = 0.0  # the last answer with roots
    news: int = -1  # number of abrupt changes that it has heard of
    news_at: float = 0.0
    dropped: set[Certificate] = field(default_factory=set)  # withdrawn roots that it has had, and removed
    had: set[Certificate] = field(default_factory=set)  # all its roots
    held: dict[tuple[str, str], Held] = field(default_factory=dict)  # by service and place
    edited: dict[str, float] = field(default_factory=dict)  # by service


class Witness:
    """Knows the true time and everything that has happened."""

    def __init__(self, world: World) -> None:
        self._world, self._loop = world, world.loop
        self._seen: dict[Host, _Seen] = defaultdict(_Seen)
        self.roots: Certificates = ()  # of the servers
        self._roots_index = 0
        self._ever_listed: set[Certificate] = set()
        self.has_returned_root = False  # the servers have listed a root again that they had removed
        self.withdrawn: set[Certificate] = set()
        self._recorded: set[Certificate] = set()  # withdrawn by the present cluster, above level 1
        self._withdrawn_at = 0.0
        self._newly_withdrawn: set[Certificate] = set()  # since the last restore, and never before it
        self.renewed: set[Certificate] = set()  # leaves whose holders the present cluster has told to take new keys
        self.is_abrupt = False  # the operator does something that the manual says breaks hosts until they hear of it
        self.abrupt: list[float] = []  # times of such changes of the roots
        self.breaks = 0  # changes after which programs without an agent must fetch roots and leaves again
        self.rotations = self.shortenings = 0  # the first step of a withdrawal shortens the chains
        self.unheard: set[Host] = set()  # without a report since the last restore
        self.is_calm = False  # no fault for two minutes
        self.healthy: dict[Held, str] = {}  # at the last look, with a holder
        self._bundles: dict[Certificates, dict[Host, None]] = {}  # of these, with all their hosts

    # -- events

    def committed(self, command: Any) -> None:
        """Follow a command; None is the start of a new cluster."""
        state = self._world.cluster.machine.state
        if command is not None and state.roots_index == self._roots_index:
            return
        before, self._roots_index = self.roots, state.roots_index
        self.roots = tuple(from_pem(each.pem)[0] for each in state.roots)
        self.has_returned_root |= not self._ever_listed.isdisjoint({*self.roots} - {*before})
        self._ever_listed.update(self.roots)
        chain = from_pem("".join(state.active_root.intermediates)) if state.active_root else ()
        self._world.note(f"== {type(command).__name__}: roots {self.roots}, chain {chain}")
        self._world.counts[f"roots changed by {type(command).__name__ if command else 'a new cluster'}"] += 1
        if is_withdrawal := isinstance(command, PruneRoots) and bool(command.request_id):
            gone, self._withdrawn_at = {*before} - {*self.roots}, self._loop.lived
            self._newly_withdrawn |= gone - self.withdrawn
            self.withdrawn |= gone
            self._recorded |= gone if state.level > 1 else set()
        if command is None:
            self._recorded.clear()
            self.renewed.clear()
        else:
            self._check_returned(self.withdrawn & ({*self.roots} - {*before}))
        is_restore = command is None or isinstance(command, RestoreCommit)
        if is_restore:
            self.unheard.update(self._world.hosts)
            self._newly_withdrawn.clear()
        leader = self._world.cluster.leader
        if is_abrupt := self.is_abrupt or is_restore or abs(leader.clock.error) > 30:
            self.abrupt.append(self._loop.lived)
        self.breaks += is_abrupt or is_withdrawal
        self.shortenings += type(command).__name__ == "DropLinks"
        self.rotations += isinstance(command, ActivateRoot)

    def _check_returned(self, roots: set[Certificate]) -> None:
        self._world.check("withdrawn", roots & self._recorded and f"the servers list {roots} again")
        if roots and self._world.plan.level == 1:
            self._world.event("exempt: a restore undoes a withdrawal of level 1")
            self.withdrawn -= roots

    def received(self, host: Host, path: str, body: bytes) -> None:
        if path.endswith("/roots"):
            seen, now = self._seen[host], self._loop.lived
            seen.answered_at = now
            roots = {from_pem(each["RootCert"])[0] for each in json.loads(body)["Roots"] or ()}
            if roots == {*self.roots} and seen.news != len(self.abrupt):
                seen.news, seen.news_at = len(self.abrupt), now
        elif path.endswith("/report"):
            self.unheard.discard(host)
        elif path.endswith("/join"):
            self._check_given(host, {each["ServiceName"] for each in json.loads(body)["ServiceIdentities"]})
        elif path.endswith("/sign"):
            self._check_given(
                host, {from_pem(each["CertPEM"])[0].service for each in json.loads(body) if "CertPEM" in each}
            )

    def _check_given(self, host: Host, services: set[str]) -> None:
        others = sorted(services - host.given)
        self._world.check("given", others and f"{host} got {others}, but was given {sorted(host.given)}")

    def started(self, host: Host) -> None:
        seen = self._seen[host]
        seen.started_at, seen.news = self._loop.lived, -1
        # The former process may have served more than it could write, as with a full disk.
        seen.held |= {(service, "socket"): held for (service, place), held in seen.held.items() if place == "files"}

    def answered_at(self, host: Host) -> float:
        return self._seen[host].answered_at

    def forget(self, host: Host) -> None:
        self._seen.pop(host, None)

    def edited(self, host: Host, service: str) -> None:
        self._seen[host].edited[service] = self._loop.lived

    # -- checks

    def look(self) -> None:
        """Check all hosts."""
        world, now = self._world, self._loop.wall
        self.healthy, self._bundles = {}, {}
        for host in world.hosts:
            if host.agent is not None:
                self._look_at(host)
        for held, name in self.healthy.items():
            for roots, peers in self._bundles.items():
                fault = by_both(held.chain, roots, now)
                if fault and all(self._cannot_know(each, held.chain) for each in peers):
                    world.counts["exempt: a host has never had a root that a restore has lost"] += 1
                elif fault and all(self._must_drop(each, held.chain) for each in peers):
                    world.counts["exempt: a new withdrawal has ended the trust in a lost root"] += 1
                else:
                    world.check("accepted", fault and f"the hosts {[*peers]} reject {name}: {fault}")
        if self.is_calm:
            world.check("recovered", self.damage())

    def check_grants(self) -> None:
        state = self._world.cluster.machine.state
        domains, subject = state.configuration.stored.effective.naming
        common = [claim for each in state.grants.services.values() for claim in each.claims] if state.grants else []
        for host in self._world.hosts:
            claims = [*common, *(getattr(state.acl.host(host.id), "claims", ()) or ())]
            for service in host.services:
                leaf = host.in_files(service).chain[0]
                names = {each.name for each in claims if each.service == service}
                names |= {f"{service}.{each}" for each in domains} | ({f"CN={service}.{subject}"} if subject else set())
                self._world.check(
                    "granted", leaf.names != names and f"{service} on {host} has {leaf.names}, not {names}"
                )
                self._world.check("granted", leaf in self.renewed and f"{service} on {host} has kept its key")

    def damage(self) -> str:
        """Return why a service has not recovered; empty if all have."""
        for host in self._world.hosts:
            healthy = host.healthy()
            for service in host.services:
                held = host.in_files(service)
                fault = by_both(held.chain, self.roots, self._loop.wall) if held else "it has no leaf"
                if fault or service not in healthy:
                    problem = host.agent.problem(service) if host.agent else "it does not run"
                    return f"{service} on {host}: {fault or 'it reports a problem'}; the agent says: {problem or 'nothing'}"
        return ""

    def _look_at(self, host: Host) -> None:
        seen, healthy = self._seen[host], host.healthy()
        for service in host.services:
            for place, held in (("socket", host.at_socket(service)), ("files", host.in_files(service))):
                if held is None or (place == "files" and self._is_edited(seen, service, held, service in healthy)):
                    continue
                name = f"{service} on {host} ({place})"
                if (before := seen.held.get((service, place))) != held:
                    self._world.note(f"{name} has {held.chain} and {held.roots}")
                    seen.held[service, place] = held
                    self._check_change(host, name, before, held)
                if service in healthy and not self._is_behind(seen):
                    self._check_health(host, name, held)

    def _check_change(self, host: Host, name: str, before: Held | None, held: Held) -> None:
        check, seen, roots = self._world.check, self._seen[host], {*held.roots}
        foreign, back = (
            roots - self._ever_listed,
            (roots - {*(before.roots if before else ())}) & seen.dropped & self.withdrawn,
        )
        check("foreign", foreign and f"{name} trusts {foreign}, which no server has listed")
        check("withdrawn", back and f"{name} trusts {back} again")
        seen.had |= roots
        if before is None:
            return
        seen.dropped |= ({*before.roots} - roots) & self.withdrawn
        # Local programs verify by the clock of the host.
        now = host.clock.wall
        if before.chain and before.chain != held.chain and not by_search(before.chain, held.roots, now):
            fault = by_search(held.chain, held.roots, now) if held.chain else "none"
            check("traded", fault and f"{name} had the working leaf {before.chain}, and now: {fault}")

    def _check_health(self, host: Host, name: str, held: Held) -> None:
        world = self._world
        fault = by_search(held.chain, held.roots, self._loop.wall) if held.chain else "it has no leaf"
        if fault and host.clock.error and world.has_wrong_servers():
            world.counts["exempt: host and server both have a wrong clock"] += 1
            return
        world.check("health", fault and f"{name} reports health, but {fault}")
        # A new cluster does not know former withdrawals until the operator has repeated them.
        known = self.withdrawn if self.is_calm else self._recorded
        rested_at = min(self._seen[host].answered_at, self._withdrawn_at) + _RESTING
        if known and self._loop.lived > max(self._withdrawn_at + _HEARING, rested_at):
            kept = known.intersection(held.roots)
            world.check("withdrawn", kept and f"{name} still trusts {kept}")
        self.healthy.setdefault(held, name)
        self._bundles.setdefault(held.roots, {})[host] = None

    def _cannot_know(self, host: Host, chain: Certificates) -> bool:
        """Whether the mesh still moves away from a root that neither the servers nor the past of this disk can supply."""
        return not self.is_calm and bool(by_search(chain, (*self.roots, *self._seen[host].had), self._loop.wall))

    def _must_drop(self, host: Host, chain: Certificates) -> bool:
        """Whether the chain leads only to a root that a restore has lost, and a root of this host was withdrawn since.

        That withdrawal may mean the lost root, so the host drops it at once. A host that never had the withdrawn root cannot
        tell this from a repeated withdrawal, and keeps its leaf for the usual handover.
        """
        if self.is_calm or self._seen[host].had.isdisjoint(self._newly_withdrawn):
            return False
        lost, now = self._ever_listed - {*self.roots} - self.withdrawn, self._loop.wall
        return bool(by_search(chain, self.roots, now)) and not by_search(chain, (*lost,), now)

    def _is_behind(self, seen: _Seen) -> bool:
        """Whether no server has answered since a start or an abrupt change, and the agent cannot yet know that none will."""
        now = self._loop.lived
        if seen.news == len(self.abrupt):
            # That answer may only have checked a server for another call, while the agent pauses between two queries.
            is_behind = now < max([seen.news_at + _WRITING, *(at + _HEARING for at in self.abrupt[-1:])])
        else:
            is_behind = now < max([seen.started_at, *self.abrupt[-1:]]) + NOTICE
        self._world.counts["exempt: no answer since a start or an abrupt change"] += is_behind
        return is_behind

    def _is_edited(self, seen: _Seen, service: str, held: Held, is_healthy: bool) -> bool:
        """Whether the files have the service's own change, which the agent reports or has not yet checked."""
        if service in seen.edited and self._ever_listed.issuperset(held.roots):
            del seen.edited[service]
        is_edited = service in seen.edited and (not is_healthy or self._loop.lived < seen.edited[service] + FILES)
        self._world.counts["exempt: a service has edited its own files"] += is_edited
        return is_edited
