"""Checks what the hosts of one side have of the other. ``probes`` has further invariants.

* partner accepted: a named service accepts each healthy service of the partner, with both verifiers.
* named: only named services have a foreign bundle, and it has only the partner's roots.
* foreign: as in one mesh, ``roots.pem`` has only the roots of the own servers.
* partner withdrawn: a root that the partner has withdrawn leaves each host within a minute, and never returns.
* confirmed: without ``-force``, ``revoke`` withdraws nothing until the partner has the new root.
* removed: a removed partner returns neither to a host that saw the removal, nor by a restore into a running cluster.
"""

from __future__ import annotations

import os
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from math import inf
from typing import TYPE_CHECKING, Any

from caserver.client.foreign_files import NO_ROOT
from caserver.server.keys.https_ca import HttpsCA
from caserver.server.state.stored.commands import AddPartner, DropLinks, RemovePartner, RestoreCommit
from caserver.server.state.stored.federation import Partner
from tests.sim.mesh.host import Host, read
from tests.sim.mesh.verifiers import Certificate, Certificates, by_both, by_search, certificate, from_pem
from tests.sim.mesh.witness import NOTICE, Witness

if TYPE_CHECKING:
    from tests.sim.mesh.partners.world import Side

_FETCHING = 45.0  # seconds in which a leader with a working link has a change of the partner
_PASSING = 15.0  # seconds from the servers to the hosts, without faults


@dataclass
class Known:
    """The expected knowledge of one disk. Times are those of ``MeshLoop.lived``."""

    ours: float = -inf  # all changes of its own servers until then
    theirs: float = -inf  # all changes of the partner until then
    held: dict[str, Certificates] = field(default_factory=dict)  # foreign roots in the files, by service
    dropped: set[Certificate | str] = field(default_factory=set)  # withdrawn roots, and IDs of ended keys
    keys: set[str] = field(default_factory=set)  # IDs, of both sides
    saw_removal: bool = False
    unhealthy_at: float = 0.0  # the last time without health


class PartnerWitness(Witness):
    _world: Side

    def __init__(self, world: Side) -> None:
        super().__init__(world)
        self.known: dict[Host, Known] = defaultdict(Known)
        self.partner: Partner | None = None  # as the servers have it
        self.changed_at = 0.0  # of the partner's entry, by an operator or a restore
        self._ever_named: set[str] = set()
        self._additions: set[int] = set()  # each ``added_at``
        self._ended: set[int] = set()  # those before the last removal
        self._replaced: set[int] = set()  # those before the last change of the source, which hosts take for a removal
        self._is_removed = False  # by the present cluster
        self._heard: set[Certificate] = set()  # withdrawals that the present entry of the partner has seen
        self._heard_at = -inf  # the latest of them, which has ended all roots that a restore has lost
        self._relisted: set[Certificate] = set()  # withdrawn roots that a backup has brought back to our servers
        self._gone_at: dict[Certificate, float] = {}  # our withdrawals
        self._hurried_at = -inf  # a step of a withdrawal during a fault
        self._calm_at = 0.0
        self._replaced_at = -inf  # of the servers, by a new cluster
        self._failed_at = 0.0  # the last time at which our servers could not fetch
        self._authorities: HttpsCA | None = None  # of the partner

    @property
    def is_revived(self) -> bool:
        """Whether a backup has brought back a partner that was removed, or its replaced source."""
        return self.partner is not None and self.partner.added_at in self._ended | self._replaced

    @property
    def has_faults(self) -> bool:
        return self._world.has_faults or self._world.other.has_faults

    # -- events

    def committed(self, command: Any) -> None:
        world, recorded, count = self._world, {*self._recorded}, len(self.withdrawn)
        if any(each in type(command).__name__ for each in ("Partner", "JWT")):  # they wake hosts, but change no root
            self._roots_index = world.cluster.machine.state.roots_index
        super().committed(command)
        self._gone_at |= dict.fromkeys(self._recorded - recorded, self._loop.lived)
        self._relisted |= self.withdrawn.intersection(self.roots)
        if isinstance(command, DropLinks) or len(self.withdrawn) > count:
            self._hurried_at = self._loop.lived if self.has_faults else self._hurried_at
            self._check_confirmed(command)
        self._follow_partner(command)
        world.probes.committed(command)

    def _check_confirmed(self, step: Any) -> None:
        theirs = self._world.other.witness.partner
        is_patient = self._world.revocations.is_patient(step)
        if is_patient and theirs and not theirs.is_from_backup and self.partner and self.partner.remote.confirmed:
            (active,) = from_pem(self._world.cluster.machine.state.active_root.pem)
            self._world.check("confirmed", active not in theirs.bundle.roots and f"the partner lacks {active}")

    def _follow_partner(self, command: Any) -> None:
        federation, before = self._world.cluster.machine.state.federation, self.partner
        partner = self.partner = next(iter(federation.partners.values()), None) if federation else None
        if command is None or _entry(before) != _entry(partner):
            self.changed_at = self._loop.lived
            self._world.note(f"== the partner is for {partner and partner.services}")
        if isinstance(command, RestoreCommit):
            self._world.check("removed", self._is_removed and self.is_revived and "a restore has undone the removal")
            self._world.check("named", before and before != partner and "a restore has changed the partner")
        if command is None or partner is None:
            self._heard.clear()
        if command is None:
            self._is_removed, self._replaced_at = False, self._loop.lived
        elif isinstance(command, RemovePartner) and before and not partner:
            self._is_removed, self._ended = True, {*self._additions}
        elif isinstance(command, AddPartner) and _entry(before) != _entry(partner):
            has_new_source = before and federation.removed.get(partner.trust_domain) == before.added_at
            self._replaced = (self._additions if has_new_source else self._replaced) - {partner.added_at}
            self._ended.discard(partner.added_at)
            self._is_removed = False
            for each in self.known.values():
                each.saw_removal = False
        if partner is not None:
            self._additions.add(partner.added_at)
            self._ever_named.update(partner.services)
            if before and before.bundle != partner.bundle and command is not None:
                heard = self._world.other.witness._recorded & {*before.bundle.roots} - {*partner.bundle.roots}
                self._heard_at = self._loop.lived if heard - self._heard else self._heard_at
                self._heard |= heard

    def received(self, host: Host, path: str, body: bytes) -> None:
        super().received(host, path, body)
        if path.endswith("/jwt"):
            self._world.probes.signed(body)

    def started(self, host: Host) -> None:
        super().started(host)
        if host.kind == "token" and host.agent is None:  # it has no state file
            self._lose_memory(host)

    def forget(self, host: Host) -> None:
        super().forget(host)
        self._lose_memory(host)

    def _lose_memory(self, host: Host) -> None:
        known = self.known.pop(host, Known())
        self._world.counts["exempt: a host has lost its memory of the partner"] += bool(
            known.dropped or known.saw_removal
        )

    # -- checks

    def look(self) -> None:
        super().look()
        self._calm_at = self._loop.lived if self.is_calm else self._calm_at
        self._failed_at = self._failed_at if self._can_fetch() else self._loop.lived
        for host in self._world.hosts:
            if len(host.healthy()) < len(host.services):
                self.known[host].unhealthy_at = self._loop.lived
            if host.agent is not None:
                self._look_abroad(host)
        self._world.probes.look()

    def _can_fetch(self) -> bool:
        world = self._world
        self._authorities = self._authorities or HttpsCA(world.other.cluster.keyring)
        if self.partner is None or world.link.fails or not (world.cluster.leader and world.other.cluster.leader):
            return False
        return not {*self.partner.remote.authorities}.isdisjoint(self._authorities.fingerprints)

    def current(self) -> Iterator[tuple[Host, Known]]:
        """Return the hosts that have reported health for long enough to have each change."""
        return ((each, self.known[each]) for each in self._world.hosts if self._is_current(each))

    def _is_current(self, host: Host) -> bool:
        has_run = self._loop.lived > self._seen[host].started_at + self._passing
        return has_run and host.agent is not None and self._loop.lived > self.known[host].unhealthy_at + _PASSING

    @property
    def _passing(self) -> float:
        is_new = self._loop.lived < self._replaced_at + NOTICE  # an agent between two queries has seen no server end
        return NOTICE if is_new or (self._world.has_faults and self._world.has_own_faults) else _PASSING

    def is_named(self, service: str, known: Known) -> bool:
        """Whether a service must have the bundle by now."""
        is_listed = self.partner is not None and service in self.partner.services and not self.is_revived
        return is_listed and known.ours > self.changed_at

    def _look_abroad(self, host: Host) -> None:
        known, is_current = self.known[host], self._is_current(host)
        if is_current:
            known.ours = max(known.ours, self._loop.lived - self._passing)
            if (since := self._loop.lived - self._passing - _FETCHING) > max(self._failed_at, self.changed_at):
                known.theirs = max(known.theirs, since)
        for service in host.services:
            name, roots = f"{service} on {host}", self._in_files(host, service)
            if (before := known.held.get(service, ())) != roots:
                self._world.note(f"{name} has the foreign roots {sorted(map(str, roots))}")
                known.held[service] = roots
                self._check_foreign_change(known, service, name, {*before}, {*roots})
            if is_current:
                at_socket = [der for each in host.agent.identities.foreign(service) for der in each.roots]
                for each in dict.fromkeys((roots, tuple(map(certificate, at_socket)))):
                    self._check_foreign(known, service, name, each)

    def _in_files(self, host: Host, service: str) -> Certificates:
        directory = f"{host.disk}/run/{service}/federated"
        names = os.listdir(directory) if os.access(directory, os.F_OK) else []  # noqa: PTH208 - as in ``read``
        if names not in ([], [f"{self._world.other.cluster.machine.state.trust_domain}.pem"]):
            self._world.fail("named", f"{service} on {host} has the files {names}")
        found = from_pem(read(f"{directory}/{names[0]}")) if names else ()
        return () if found == from_pem(NO_ROOT) else found

    def _check_foreign_change(self, known: Known, service: str, name: str, before: set, roots: set) -> None:
        world, other = self._world, self._world.other.witness
        world.check("named", roots and service not in self._ever_named and f"{name} was never named")
        world.check("named", roots - other._ever_listed and f"{name} has roots that the partner has never listed")
        world.check("removed", roots - before and known.saw_removal and f"{name} has the partner again")
        known.saw_removal |= self._is_removed and self.partner is None and not roots
        back = (roots - before) & known.dropped & other.withdrawn
        if back and back <= other._relisted - self._heard and self._ended:
            world.counts["exempt: the partner lists a withdrawn root again, and its removal has ended our memory"] += 1
        else:
            world.check("partner withdrawn", back and f"{name} trusts {back} again")
        known.dropped -= roots
        known.dropped |= (before - roots) & other._recorded if roots else set()

    def _check_foreign(self, known: Known, service: str, name: str, roots: Certificates) -> None:
        world, other, now = self._world, self._world.other.witness, self._loop.wall
        if known.ours > self.changed_at and not (self.partner and service in self.partner.services):
            world.check("named", roots and f"{name} is not named, but has {roots}")
        kept = [each for each in other._recorded.intersection(roots) if other._gone_at[each] < known.theirs]
        if other._recorded and known.theirs > self.changed_at:
            world.check("partner withdrawn", kept and f"{name} still trusts {kept}")
        if not self.is_named(service, known):
            return
        may_lack_lost_root = self.has_faults or (not self.is_calm and self.changed_at > self._calm_at)
        may_lack_lost_root |= self._heard_at > other._calm_at
        for held, peer in other.healthy.items():
            fault = by_both(held.chain, roots, now)
            if fault and known.theirs < max([self.changed_at, other._hurried_at, *other.abrupt[-1:]]):
                world.counts["exempt: no fetch since an abrupt change of the partner"] += 1
            elif fault and may_lack_lost_root and by_search(held.chain, other.roots, now):
                world.counts["exempt: the partner's own servers have lost the root of a leaf"] += 1
            else:
                world.check("partner accepted", fault and f"{name} rejects the partner's {peer}: {fault}")


def _entry(partner: Partner | None) -> tuple[object, ...]:
    return (partner.added_at, partner.services) if partner else ()
