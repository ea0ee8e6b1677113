"""A mesh of hosts and pods."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from math import inf

from caserver.common.pod_times import PROJECTION
from caserver.server.holders.receipt import Receipt
from tests.sim.mesh import world
from tests.sim.mesh.clocks import HOUR
from tests.sim.mesh.plan import Episode
from tests.sim.mesh.pods.kubernetes import Kubernetes
from tests.sim.mesh.pods.operator import PodOperator
from tests.sim.mesh.pods.plan import PodPlan
from tests.sim.mesh.pods.witness import PodWitness
from tests.testkit.doubles.kubelets import Pod

_ANSWERED = PROJECTION + 40  # seconds in which working signers answer: a wait for new roots, and one retry
_PODS = (
    Pod("shop", "web", "web"),
    Pod("shop", "web", "web", node="node-2"),
    Pod("shop", "cart", "cart", node="node-2"),
    Pod("batch", "report"),
    Pod("other", "web", "web", node="node-3"),  # it has no rule
)


class PodWorld(world.World):
    witness_kind = PodWitness
    plan: PodPlan
    witness: PodWitness

    def __init__(self, *args) -> None:
        super().__init__(*args)
        self.operator, self.kubernetes = PodOperator(self), Kubernetes(self)
        self.kubernetes.api.listeners.append(self.witness.written)

    def _start_others(self) -> None:
        self.kubernetes.start()
        for each in self.kubernetes.signers:
            each.start()
        for each in _PODS:
            self.kubernetes.kubelets.create(replace(each, lifetime=self.plan.pod_hours * HOUR))
        self._wait(10)

    def _disturb(self, episode: Episode) -> None:
        self.kubernetes.images.append(dict(self.kubernetes.api.bundles))
        super()._disturb(episode)

    def _repair_pods(self) -> None:
        self.operator.repair_pods()
        self.wait_for_answers()
        kubelets = self.kubernetes.kubelets
        self.follow_kubelets(
            PROJECTION, lambda: all(min(each.chain_at, each.roots_at) == inf for each in kubelets.running)
        )
        self.witness.recovered()

    def receipts(self) -> list[Receipt]:
        """Return the receipts that the leader has, also the released ones."""
        return [each for _, each in self.cluster.leader._server.node.receipts._known.values()]

    def wait_for_answers(self) -> None:
        """Live until the signers have no work, or should have none."""
        end = self.loop.lived + _ANSWERED
        while (self.kubernetes.waiting or self.kubernetes.replaced) and self.loop.lived < end:
            self._wait(1)

    def follow_kubelets(self, seconds: float, is_over: Callable[[], bool] = lambda: False) -> None:
        """Let a time pass, and skip only between the deadlines of the kubelets. So pods get each leaf when they would."""
        end, busy_at = self.loop.wall + seconds, self.loop.lived
        while (left := end - self.loop.wall) > 0 and not is_over():
            free = min(left, self.kubernetes.kubelets.next_due - self.loop.wall)
            if free < 3 or (self.kubernetes.waiting and not self.has_faults):
                self._wait(min(left, 1))
                busy_at = self.loop.lived
            elif self.loop.lived < busy_at + 1.5:  # a skip would delay the signer's report of a delivery
                self._wait(min(left, 1))
            else:
                super()._skip(free - 2)
                busy_at = self.loop.lived

    def _skip(self, at_most: float) -> None:
        if not self.has_faults:
            self.wait_for_answers()
        super()._skip(at_most)


def simulate(plan: PodPlan, parts: world.Parts | None = None) -> world.Report:
    """Run one plan."""
    return world.simulate(plan, parts, PodWorld)
