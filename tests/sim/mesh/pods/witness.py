"""The invariants for pods, in addition to those of ``mesh.witness``.

* pods accepted: running pods and healthy hosts accept each other, with both verifiers.
* pods recovered: after the faults and the operator's repairs, each pod with a rule runs, and both signers are ready.
* denied: no running pod is denied.
* ruled: a pod gets only the service of its rule, and nothing without one.
* published: the bundle follows the servers, and a signer writes no foreign root.
* pods withdrawn: a withdrawn root leaves the bundle, and no signer writes it again.
* planned: the plan of a withdrawal names each pod that it breaks.
* timely: after the time that a plan or ``revoke`` states, no pod is behind (``operator.py``).
* gone: 75 seconds after its end, a pod is no holder.
* ready: a signer whose watch fails is not ready.
"""

from __future__ import annotations

from collections import defaultdict
from typing import TYPE_CHECKING, Any

from caserver.common.pod_times import PROJECTION
from caserver.server.holders.pods import PODS_LEVEL
from caserver.server.state.stored.commands import ExpireLeaves, PruneRoots, RestoreCommit
from caserver.server.state.stored.level_numbers import PRESENCE_LEVEL
from tests.sim.mesh.pods.operator import FORGOTTEN, Advice
from tests.sim.mesh.verifiers import Certificate, Certificates, by_both, by_search, from_pem
from tests.sim.mesh.witness import Witness
from tests.testkit.doubles.kubelets import Pod
from tests.testkit.doubles.kubernetes import Document, verdict_of

if TYPE_CHECKING:
    from tests.sim.mesh.pods.kubernetes import SignerPod
    from tests.sim.mesh.pods.world import PodWorld

_PUBLISHING = 15.0  # seconds from a change of the roots to the bundle, with an election and a retry
_WATCH = 76.0  # seconds until a signer notices that a watch is silent
_OUTLASTED = "an outage has outlasted the leaf of a pod"


class PodWitness(Witness):
    _world: PodWorld

    def __init__(self, world: PodWorld) -> None:
        super().__init__(world)
        # Since the last recovery:
        self.warned: dict[Pod, bool] = {}  # whether a plan said that all verifiers reject it
        self.has_doubt = False  # the servers cannot name all pods: after lost receipts, or with a wrong clock
        self.unplanned = ""  # the cause of a change of the roots that had no plan
        self._forgotten: set[Pod] = set()  # a withdrawal has broken them, and no server had their receipts
        self._abrupt_before = 0
        self._is_replaced = False  # the bundle, by somebody else than a signer

        self._changed_at = 0.0  # of the roots of the servers
        self._bundle: Certificates = ()  # as a signer last wrote it
        self._published_at = dict[Certificate, float]()  # of its roots
        self._dropped: set[Certificate] = set()  # withdrawn roots that signers have removed
        self._failing_since: dict[SignerPod, float] = {}
        self._files: dict[Pod, tuple[str, str]] = {}

    # -- events

    def warn(self, advice: Advice) -> None:
        self.warned = dict.fromkeys(advice.chains, False) | self.warned | dict.fromkeys(advice.leaves, True)
        self.has_doubt |= advice.has_doubt

    def bundle_replaced(self) -> None:
        self._is_replaced = True

    def committed(self, command: Any) -> None:
        before = self.roots
        super().committed(command)
        if command is None or isinstance(command, RestoreCommit):
            self.unplanned, self.has_doubt = "a restore", self.has_doubt or command is None
        if isinstance(command, ExpireLeaves) and self._has_forgotten_pods():
            self.unplanned, self.has_doubt, self.is_abrupt = self.unplanned or "a wrong clock", True, True
        if before == self.roots:
            return
        self._changed_at = self._loop.lived
        if command is not None and abs(self._world.cluster.leader.clock.error) > 30:  # it misjudges which leaves live
            self.unplanned, self.has_doubt = self.unplanned or "a wrong clock", True
        elif isinstance(command, PruneRoots) and command.request_id:
            self._check_plan(before)

    def _has_forgotten_pods(self) -> bool:
        """Whether a wrong clock has emptied the ledger, and a restart of the servers would leave no trace of the pods."""
        cluster = self._world.cluster
        ends = (from_pem(pod.chain)[0].ends for pod in self._world.kubernetes.kubelets.running)
        is_early = any(self._loop.wall < end <= cluster.leader.clock.wall for end in ends)
        return is_early and cluster.machine.state.level < PRESENCE_LEVEL

    def _check_plan(self, before: Certificates) -> None:
        now, known = self._loop.wall, {each.serial for each in self._world.receipts()}
        for pod in self._world.kubernetes.kubelets.running:
            for chain in map(from_pem, filter(None, dict.fromkeys((pod.chain, pod.issued)))):
                fault = not by_both(chain, before, now) and by_both(chain, self.roots, now)
                is_missed = fault and not self._is_named(pod, chain)
                if is_missed and self.has_doubt and chain[0].parsed.serial_number not in known:
                    self._forgotten.add(pod)
                else:
                    self._world.check("planned", is_missed and f"no plan has named {pod}: {fault}")

    def _is_named(self, pod: Pod, chain: Certificates) -> bool:
        return pod in self.warned and (self.warned[pod] or not by_search(chain, self.roots, self._loop.wall))

    def written(self, kind: str, document: Document) -> None:
        """Check what a signer has written."""
        world = self._world
        if kind == "bundle of a signer":
            self._check_bundle(from_pem(document["spec"]["trustBundle"]))
        elif kind == "MODIFIED" and (pod := world.kubernetes.kubelets.pods.get(document["spec"]["podUID"])):
            if (verdict := verdict_of(document))["type"] == "Issued":
                got, wanted = (
                    from_pem(document["status"]["certificateChain"])[0].service,
                    world.kubernetes.service_of(pod),
                )
                world.check("ruled", got != wanted and f"{pod} got {got}, but its rule gives {wanted or 'nothing'}")
            else:
                world.event(f"a pod that does not run is denied: {verdict['reason']}")
            world.check("denied", pod.runs and verdict["type"] != "Issued" and f"{pod} runs, and got {verdict}")

    def _check_bundle(self, roots: Certificates) -> None:
        world, foreign = self._world, {*roots} - self._ever_listed
        world.note(f"the bundle has {roots}")
        world.check("published", foreign and f"a signer publishes {foreign}, which no server has listed")
        back = self._dropped & self.withdrawn & {*roots}
        if back and self._is_replaced and back <= {*self.roots}:
            world.event("exempt: both the bundle and the servers have lost a withdrawal")
            self._dropped -= back
        else:
            world.check("pods withdrawn", back and f"a signer publishes {back} again")
        self._dropped |= ({*self._bundle} - {*roots}) & self.withdrawn
        self._bundle = roots
        self._published_at = {root: self._published_at.get(root, self._loop.lived) for root in roots}

    def recovered(self) -> None:
        """End the exemptions of an episode."""
        world, kubernetes = self._world, self._world.kubernetes
        stuck = [each for each in kubernetes.served if not each.runs or each.denial]
        problems = {each.name: each.signer.problems for each in kubernetes.signers}
        world.check("pods recovered", stuck and f"{stuck} do not run; the signers say {problems}")
        world.check(
            "pods recovered", not all(each.is_ready for each in kubernetes.signers) and f"not ready: {problems}"
        )
        if world.cluster.machine.state.level >= PODS_LEVEL:
            world.check("pods recovered", any(any(each.values()) for each in problems.values()) and problems)
            late = self._loop.lived - FORGOTTEN
            gone = [uid for uid in world.operator.held_pods() if kubernetes.gone_at.get(uid, late) < late]
            world.check("gone", gone and f"the servers still count {len(gone)} pods that are gone")
        self.warned, self.has_doubt, self.unplanned, self._is_replaced = {}, False, "", False
        self._abrupt_before, self._forgotten = len(self.abrupt), set()

    # -- checks

    def look(self) -> None:
        super().look()
        world, kubernetes, now = self._world, self._world.kubernetes, self._loop.wall
        pods, verifiers = kubernetes.kubelets.running, defaultdict[Certificates, list[Pod]](list)
        for pod in pods:
            verifiers[from_pem(pod.roots)].append(pod)
            if self._files.get(pod) != (pod.chain, pod.roots):
                self._files[pod] = pod.chain, pod.roots
                world.note(f"{pod} has {from_pem(pod.chain)} and {from_pem(pod.roots)}")
        hosts = [(roots, []) for roots in self._bundles]
        for pod in pods:
            for roots, peers in (*verifiers.items(), *hosts):
                self._judge(by_both(from_pem(pod.chain), roots, now), from_pem(pod.chain), pod, roots, peers)
        for held, name in self.healthy.items():
            for roots, peers in verifiers.items():
                self._judge(by_both(held.chain, roots, now), held.chain, name, roots, peers)
        if self._bundle and not world.has_faults and self._loop.lived > self._changed_at + _PUBLISHING:
            self._check_published(from_pem(kubernetes.kubelets.roots))
        for each in kubernetes.signers:
            self._check_ready(each)

    def _judge(self, fault: str, chain: Certificates, owner: Pod | str, roots: Certificates, pods: list[Pod]) -> None:
        """``pods`` have the ``roots``; it is empty for hosts. ``owner`` is a pod, or names the service of a host."""
        if (
            fault
            and not self.is_calm
            and (why := self._of_leaf(chain, owner) or self._of_roots(chain, owner, roots, pods))
        ):
            self._world.counts[f"exempt: {why}"] += 1
        else:
            self._world.check("pods accepted", fault and f"{pods or self._bundles[roots]} reject {owner}: {fault}")

    def _of_leaf(self, chain: Certificates, owner: Pod | str) -> str:
        """Return why even the roots of the servers may reject a pod."""
        if not isinstance(owner, Pod) or not by_both(chain, self.roots, self._loop.wall):
            return ""
        if chain[0].ends < self._loop.wall:
            return _OUTLASTED if self._world.has_faults else ""
        if self._is_named(owner, chain):
            return f"a plan has warned about the {'leaf' if self.warned[owner] else 'whole chain'} of a pod"
        if self.unplanned:
            return f"{self.unplanned} has taken the root of a pod"
        return "the servers have lost the receipt of a pod, and the plan says so" if owner in self._forgotten else ""

    def _of_roots(self, chain: Certificates, owner: Pod | str, roots: Certificates, pods: list[Pod]) -> str:
        """Return why pods may lack a root."""
        if not pods:
            return ""
        leaves = (from_pem(chain)[0] for pod in pods for chain in (pod.chain, pod.issued) if chain)
        is_behind = not {*self.roots} <= {*roots}
        if self._world.has_faults and is_behind and all(leaf.ends < self._loop.wall for leaf in leaves):
            return _OUTLASTED  # they are no holders, so no change has waited for them
        if self._is_replaced and roots != self._bundle:
            return "somebody has replaced the bundle"
        is_abrupt = self.is_abrupt or len(self.abrupt) > self._abrupt_before or all(map(self.warned.get, pods))
        # A signer holds a new leaf back only for the sake of a root that all pods have had the time to get.
        now = self._loop.lived
        newest = max((self._published_at.get(root, now) for root in self.roots), default=now)
        is_held_back = isinstance(owner, Pod) and any(
            self._published_at.get(root, now) + PROJECTION <= newest for root in roots
        )
        if is_abrupt and not is_held_back and is_behind:
            return "a pod has not got the roots after an abrupt change"
        return ""

    def _check_published(self, roots: Certificates) -> None:
        known = self.withdrawn if self.is_calm else self._recorded
        lacking, kept = {*self.roots} - {*roots} - self.withdrawn, known.intersection(roots)
        foreign = {*roots} - self._ever_listed
        if self.is_calm or not self.withdrawn - self._recorded:  # otherwise signers may refuse the restored roots
            self._world.check("published", (lacking or foreign) and f"the bundle has {roots}, the servers {self.roots}")
        self._world.check("pods withdrawn", kept and f"the bundle still has {kept}")

    def _check_ready(self, signer: SignerPod) -> None:
        link, now = signer.link, self._loop.lived
        if not (link.is_cut or link.is_silent or "WATCH" in link.refusals):
            self._failing_since.pop(signer, None)
        elif now > self._failing_since.setdefault(signer, now) + (_WATCH if link.is_cut or link.is_silent else 2):
            self._world.check("ready", signer.is_ready and f"{signer.name} is ready, but its watch fails")
