"""Two meshes that federate. Each has its own operator and plan; they begin and end each episode together."""

from __future__ import annotations

import hashlib
from pathlib import Path

from tests.sim.loop import OWNER
from tests.sim.mesh import world
from tests.sim.mesh.clocks import MeshLoop
from tests.sim.mesh.partners.link import FAULTS, Link
from tests.sim.mesh.partners.operator import PartnerOperator
from tests.sim.mesh.partners.plan import Plans
from tests.sim.mesh.partners.probes import Probes
from tests.sim.mesh.partners.witness import PartnerWitness
from tests.sim.mesh.plan import Episode, Plan
from tests.sim.mesh.programs import Programs
from tests.sim.mesh.threads import Condition, in_thread


class _NoPrograms(Programs):
    def fetch(self) -> None:
        """A program that never renews its leaf would stop each ``revoke`` without ``-force``."""


class Side(world.World):
    """One of the two meshes."""

    witness_kind = PartnerWitness
    witness: PartnerWitness
    other: Side

    def __init__(self, name: str, plan: Plan, parts: world.Parts, loop: MeshLoop, directory: Path) -> None:
        self.name, self.secret = name, hashlib.sha256(name.encode()).digest()
        (directory / name).mkdir()
        super().__init__(plan, parts, loop, directory / name)
        self.operator, self.probes = PartnerOperator(self), Probes(self)
        self.programs = _NoPrograms(self)
        self.has_own_faults = False  # in this episode, apart from those of links
        self._meetings, self._arrived = 0, Condition()
        self._is_idle = False  # the other side may skip time

    def join(self, other: Side, first: Side) -> None:
        """Get a link to the other side, and share the records of the first one."""
        self.other, self.link = other, Link(self, other)
        self.counts, self.trace, self.verdict = first.counts, first.trace, first.verdict

    def note(self, text: str) -> None:
        """Leave out the temporary directory of both sides, which differs in each run."""
        super().note(f"{self.name}: {text}".replace(str(self.directory.parent), ""))

    @property
    def current(self) -> Side:
        return self.other if OWNER.get() in self.other._names else self

    def fail(self, invariant: str, fault: str) -> None:
        super().fail(invariant, f"{self.name}: {fault}")

    async def download(self, url: str, _context: object) -> bytes:
        return await self.link.download(url)

    def live(self) -> None:
        super().live()
        self._meet()

    def _meet(self) -> None:
        """Wait until the other side has come as far."""
        self._meetings += 1
        self.other._arrived.notify_all()
        self.other._is_idle &= self.other._meetings != self._meetings
        self._is_idle = True
        self._arrived.wait_for(lambda: self.other._meetings >= self._meetings)
        self._is_idle = False

    def _start_others(self) -> None:
        self._meet()
        self.operator.federate()
        self.probes.start()
        self._wait(61)

    def _disturb(self, episode: Episode) -> None:
        self._meet()
        self.has_own_faults = any(each not in FAULTS for each in episode.faults)
        super()._disturb(episode)
        self._meet()

    def _recover(self) -> None:
        super()._recover()
        self._meet()
        self.probes.check_recovery()
        self._meet()

    def _skip(self, at_most: float) -> None:
        """Skip only while the other operator waits, too."""
        while self.is_busy or self.other.is_busy:
            self._wait(0.05)
        if self.other._is_idle:
            super()._skip(at_most)
        else:
            self._is_idle = True
            self._wait(3)
            self._is_idle = False


class _First(Side):
    """The side that starts and ends the run."""

    def __init__(self, plans: Plans, *args) -> None:
        super().__init__("east", plans.east, *args)
        self.join(Side("west", plans.west, *args), self)
        self.other.join(self, self)

    def run(self) -> str:
        other = self.other
        other.spawn(other.process("operator"), in_thread(other.live))
        self.verdict.add_done_callback(lambda _: [other.kill(each) for each in other._names])
        return super().run()


def simulate(plans: Plans, parts: world.Parts | None = None) -> world.Report:
    """Run the plans of both sides."""
    return world.simulate(plans, parts, _First)
