"""Programs without an agent, and their invariants.

* delivered: a chain from a server stays one valid path for as long as its leaf is valid.
* old roots: a program accepts the mesh for two leaf lifetimes after it has read the roots, and through one
  rotation for at least a week.

Both begin anew after a withdrawal, a restore, a rotation without cross-signing, or a change of the roots by a wrong clock.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from caserver.pki.csr import make_csr
from caserver.pki.spiffe import ServiceID
from tests.sim.mesh.clocks import DAY, HOUR
from tests.sim.mesh.verifiers import Certificates, by_both, by_search, from_pem

if TYPE_CHECKING:
    from tests.sim.mesh.world import World

_ASKING = 3  # seconds between two requests for a leaf under a new root
_BACKDATED = 600  # seconds, of a cross-signed certificate


class Programs:
    def __init__(self, world: World) -> None:
        self._world = world
        self._key = world.entropy().private_key("ec", 256)
        self._chains: dict[Certificates, None] = {}
        self._bundles: dict[Certificates, tuple[float, int]] = {}  # time of the last reading, rotations by then
        self._latest: dict[str, Certificates] = {}  # by service
        self._asked_at = 0.0
        self._breaks = self._shortenings = 0

    def fetch(self) -> None:
        """Get the roots, and a leaf from a cache or for a CSR. The mesh must be calm."""
        world = self._world
        chain = self._get("cached" if world.plan.uses_caches and world.noise.random() < 0.7 else "own-key")
        fault = by_both(chain, world.witness.roots, world.loop.wall)
        world.check("delivered", fault and f"a server delivers a broken leaf: {fault}")
        self._forget()
        self._chains[chain] = None
        self._bundles[world.witness.roots] = world.loop.wall, world.witness.rotations

    def follow(self) -> None:
        """Get new leaves after a rotation, as clients of Consul's API do. A revocation waits for that."""
        world = self._world
        if world.loop.lived < self._asked_at + _ASKING:
            return
        self._asked_at, active = world.loop.lived, from_pem(world.cluster.machine.state.active_root.pem)
        for service, chain in tuple(self._latest.items()):
            if by_search(chain, active, world.loop.wall):
                self._get(service)

    def renew(self) -> None:
        """Ask again. A failed server may have been the only one to know that a program has got its new leaf."""
        for service in tuple(self._latest):
            self._get(service)

    def _get(self, service: str) -> Certificates:
        world = self._world
        if service == "cached":
            answer = world.operator.call("GET", "/v1/agent/connect/ca/leaf/cached")
        else:
            csr = make_csr(self._key, ServiceID(world.cluster.machine.state.trust_domain, "dc1", service).uri)
            answer = world.operator.call("PUT", "/v1/connect/ca/sign", {"CSR": csr})
        self._latest[service] = from_pem(answer.json()["CertPEM"])
        return self._latest[service]

    def look(self) -> None:
        world, now = self._world, self._world.loop.wall
        self._forget()
        for roots in dict.fromkeys((world.witness.roots, *(each.roots for each in world.witness.healthy))):
            for chain in self._chains:
                fault = by_both(chain, roots, now)
                world.check("delivered", fault and f"the leaf of a client without an agent is rejected: {fault}")
        for roots, (read_at, _) in self._bundles.items():
            for held, name in world.witness.healthy.items() if roots != world.witness.roots else ():
                fault = by_search(held.chain, roots, now)
                world.check(
                    "old roots", fault and f"roots of {(now - read_at) / DAY:.1f} days ago reject {name}: {fault}"
                )

    def _forget(self) -> None:
        now, witness = self._world.loop.wall, self._world.witness
        if self._breaks != witness.breaks:
            self._breaks, self._chains, self._bundles = witness.breaks, {}, {}
        if self._shortenings != witness.shortenings:
            self._shortenings, self._bundles = witness.shortenings, {}
        self._chains = {each: None for each in self._chains if now < each[0].ends}
        self._bundles = {roots: read for roots, read in self._bundles.items() if now < self._promised_until(*read)}

    def _promised_until(self, read_at: float, rotations: int) -> float:
        least = 7 * DAY if self._world.witness.rotations <= rotations + 1 else 0
        return read_at + max(least, 2 * self._world.plan.leaf_hours * HOUR) - _BACKDATED
