"""An operator who reads what plans say about pods, and restarts the named workloads or waits for the stated time."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, NamedTuple

from caserver.common.pod_times import PROJECTION
from tests.sim.mesh.operator import Operator
from tests.sim.mesh.revocations import Result
from tests.sim.mesh.unknown_holders import Unknown
from tests.testkit.doubles.kubelets import Pod

if TYPE_CHECKING:
    from tests.sim.mesh.pods.world import PodWorld

FORGOTTEN = 75  # seconds until no server counts a pod that is gone
_PASSED_ON = 1.0  # seconds after which the other servers have a receipt
_RESTART = re.compile(r"(?:  kubectl -n (\S+) rollout restart (.*?)|  # replace by hand: (.*?))(?:  # .*)?")


class Advice(NamedTuple):
    """The statements of a plan about pods."""

    leaves: list[Pod]  # every verifier will reject these
    chains: list[Pod]  # only verifiers of whole chains will
    seconds: int
    has_doubt: bool  # further holders are unknown

    @property
    def pods(self) -> list[Pod]:
        return [*dict.fromkeys((*self.leaves, *self.chains))]


class PodOperator(Operator):
    _world: PodWorld

    def __init__(self, world: PodWorld) -> None:
        super().__init__(world)
        self.follows = ""  # "restarts", "waits" or "goes on"; empty: by chance

    def change(self, verb: str, root: str = "", *, force: bool = False, now: bool = False) -> None:
        if verb == "withdraw":
            advice, _ = self._plan(root)
            if advice.pods and not now and self._follow(root, advice):
                advice, _ = self._plan(root)
            self._world.witness.warn(advice)
        super().change(verb, root, force=force, now=now)

    def _plan(self, root: str) -> tuple[Advice, list[str]]:
        """Return the advice of a dry run, and its lines about pods."""
        warnings = self.call("PUT", "/v1/connect/ca/withdraw", root=root, plan="true").json()["Warnings"]
        self._world.note(f"== the plan warns: {[each for each in warnings if each.startswith(('Pods', ' ', 'it is'))]}")
        advice = self._read(warnings, has_doubt=any(each.startswith("it is unknown") for each in warnings))
        return advice, [each for each in warnings if each.startswith(("Pods", "  "))]

    def _read(self, lines: Iterable[str], *, has_doubt: bool) -> Advice:
        advice, named, minutes = Advice([], [], 0, has_doubt), [], [0]
        for line in lines:
            if line.startswith("Pods"):
                named = advice.chains if "whole chains" in line else advice.leaves
                minutes += map(int, re.findall(r"within (\d+) min", line))
            elif found := _RESTART.fullmatch(line):
                names = {f"{found[1]}/{each}" for each in found[2].split()} if found[1] else {*found[3].split()}
                named += [
                    each
                    for each in self._world.kubernetes.kubelets.pods.values()
                    if {f"{each.namespace}/deployment/{each.deployment}", f"{each.namespace}/{each.name}"} & names
                ]
        return advice._replace(seconds=60 * max(minutes))

    def _follow(self, root: str, advice: Advice) -> bool:
        """Return whether the operator has done anything. Without faults, the next plan must name no pod."""
        world = self._world
        way = self.follows or world.chance.choice(("restarts", "restarts", "waits", "waits", "goes on"))
        world.event(f"a plan names pods, and the operator {way}")
        if way == "waits":
            if "overdue" in str(self._plan(root)[1]):  # after skipped hours, pods have only just got their leaves
                world.follow_kubelets(PROJECTION + 3)
                advice, _ = self._plan(root)
            world.follow_kubelets(advice.seconds + 3)
        elif way == "restarts":
            world.kubernetes.roll_out(advice.pods)
            world.wait_for_answers()
            end = world.loop.lived + FORGOTTEN
            while self._plan(root)[1] and world.loop.lived < end:
                world.pass_time(5)
        if way != "goes on" and not world.has_faults:
            lines = self._plan(root)[1]
            world.check(
                "timely" if way == "waits" else "gone", lines and f"the operator {way}, and the plan still says {lines}"
            )
        return way != "goes on"

    def _revoke(self, stolen: Mapping[str, str], *, force: bool) -> Result:
        """Without faults, mostly wait for the pods before using ``-force``."""
        world = self._world
        may_wait = not world.has_faults
        waits = not force or (
            may_wait and (self.follows or world.chance.choice(("waits", "waits", "goes on"))) == "waits"
        )
        answers: list[Result] = []

        def heard(answer: Result) -> None:
            answers.append(answer)
            advice = self._read(answer.get("PodAdvice") or (), has_doubt=bool(answer["Unknown"]))
            world.witness.warn(advice._replace(leaves=[]) if waits else advice)

        def pause(seconds: float) -> None:
            """While only pods can move, look again after the next one has."""
            if answers and answers[-1].get("PodSeconds") and not answers[-1]["ReissueSeconds"]:
                due = world.kubernetes.kubelets.next_due - world.loop.wall
                seconds = max(seconds, min(due + 2, answers[-1]["PodSeconds"]))
            world.follow_kubelets(seconds)

        if waits:
            result = world.revocations.run(stolen, force=False, pause=pause if may_wait else None, heard=heard)
            if may_wait:
                left = result["RootIDs"] and result.get("PodAdvice")
                world.check("timely", left and f"revoke has stopped waiting, and says {left}")
                world.event("revoke waits for pods")
            if not (force and result["RootIDs"]):
                return result
        return world.revocations.run({} if waits else stolen, force=True, heard=heard)

    def excuse(self, result: Result) -> str:
        if result["Unknown"] and self._world.cluster.machine.state.restored_index:
            return "pods do not report the leaves that a restore has lost"
        return super().excuse(result)

    def _cause(self, unknown: Unknown) -> str:
        kubernetes, losses = self._world.kubernetes, self._world.cluster.losses
        is_of_pod = not unknown.shared_key and unknown.leaf.service in map(kubernetes.service_of, kubernetes.served)
        if is_of_pod and losses.is_unrecorded(unknown.leaf):
            return "all servers have lost the receipts of pods"
        if is_of_pod and losses.has_failure_since(unknown.leaf, within=_PASSED_ON):
            return "a server has failed before it could pass on the receipt of a pod"
        return super()._cause(unknown)

    def repair_pods(self) -> None:
        """Replace the pods that were denied, or that lack a working leaf according to a plan or to the servers."""
        world, kubernetes = self._world, self._world.kubernetes
        pods = [each for each in kubernetes.served if each.denial or each in world.witness.warned]
        if world.witness.has_doubt:
            pods = kubernetes.served
        elif world.witness.unplanned:
            answer = self.call("GET", "/v1/connect/ca/leaves", root="former").json()
            named = {each["Holder"].split()[1] for service in answer["Leaves"] for each in service["Behind"]}
            pods += [each for each in kubernetes.served if repr(each) in named or answer["Unknown"]]
        kubernetes.roll_out(dict.fromkeys(pods))

    def held_pods(self) -> set[str]:
        """Return the UIDs of the pods that count as holders."""
        pods = self.call("GET", "/v1/connect/ca/pods", cluster=f"{self._world.kubernetes.api.uid}.").json()["Pods"]
        return {uid for uids in pods.values() for uid in uids}
