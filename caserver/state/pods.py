"""Pods of Kubernetes as holders: which leaves they use, and when they get new ones. Pure functions.

A pod does not follow the CA as an agent does. Its kubelet asks for the next leaf at a time that was fixed with the former
one, so only a restart is faster.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from math import ceil
from operator import attrgetter

from msgspec import Struct

from caserver.state.ledger import BACKDATED
from caserver.state.receipt import Receipt
from caserver.state.value import Value

PODS_LEVEL = 3
# Seconds, as Kubernetes has them.
LIFETIME_MIN = 3600  # of a leaf
REFRESH_MARGIN = 600  # between the time of a refresh and both ends of its leaf
REFRESH_DELAY = 420  # from that time until the kubelet asks, at most
PROJECTION = 100  # until the kubelet has written a new leaf or new roots into a running pod, at most

RESTARTED = ("deployment", "statefulset", "daemonset")  # kinds that ``kubectl rollout restart`` knows
_SIGNER_LASTS = 86400  # seconds; the usual life of a leaf
_NAMED_MAX = 20  # workloads in a text


class Pod(Value, frozen=True, array_like=True, gc=False):
    """A pod, as its signer describes it."""

    cluster: str  # the signers of one Kubernetes cluster share it
    cluster_name: str  # for operators; may be empty
    namespace: str
    name: str
    uid: str
    workload: str  # such as ``deployment/web``; empty if no controller replaces the pod
    leaves: int  # that it uses at a time: one for each projection

    @property
    def holder(self) -> str:
        """The name in receipts."""
        return f"pod {self.uid}"

    @property
    def title(self) -> str:
        """The name for operators."""
        owner = f" of {self.workload}" if self.workload else ""
        return f"pod {self.namespace}/{self.name}{owner}" + (f" in {self.cluster_name}" if self.cluster_name else "")


class PodReceipt(Receipt, frozen=True, array_like=True, gc=False):
    """A server sent a leaf to the signer of a pod."""

    pod: Pod
    refresh_at: int
    anchor: str  # ID of the root at which its chain ends

    @property
    def renewed_by(self) -> int:
        """When the pod has the next leaf, if its kubelet and the signer run."""
        return min(self.refresh_at + REFRESH_DELAY + PROJECTION, self.not_after)


PodLeaves = Callable[[], Sequence[PodReceipt]]  # returns those in use


class Signer(Value, frozen=True, array_like=True):
    """The slowest signer that has called lately. It shows that there are pods, although their receipts may be lost."""

    renewal: int  # seconds in which each of its pods gets a new leaf
    seen_at: int

    def merged(self, other: Signer | None) -> Signer:
        """Return the slower of two, unless it has stopped calling."""
        if other is None:
            return self
        latest = max(self.seen_at, other.seen_at)
        return max(self, other, key=lambda each: (each.is_current(latest), each.renewal, each.seen_at))

    def is_current(self, now: int) -> bool:
        """Return whether it may still have pods."""
        return now - self.seen_at < _SIGNER_LASTS


def renewal_time(refresh_after: int) -> int:
    """Return the seconds in which each pod gets a new leaf."""
    return refresh_after + REFRESH_DELAY + PROJECTION


def refresh_at(not_before: int, not_after: int, wanted: int) -> int:
    """Return when the kubelet should ask for the next leaf: ``wanted`` seconds after the start, or at half of the life."""
    return not_before + max(REFRESH_MARGIN, min(wanted, (not_after - not_before) // 2))


def in_use(receipts: Iterable[Receipt], now: float) -> list[PodReceipt]:
    """Return the leaves that pods may use now. A leaf stays until the kubelet has had the time to write its successor."""
    by_pod = defaultdict[tuple[str, str], list[PodReceipt]](list)
    for each in receipts:
        if isinstance(each, PodReceipt) and each.is_held and each.not_after > now:
            by_pod[each.holder, each.service].append(each)
    found = list[PodReceipt]()
    for leaves in by_pod.values():
        written = 0
        for each in sorted(leaves, key=attrgetter("at"), reverse=True):
            found.append(each)
            written += each.not_before + BACKDATED + PROJECTION <= now  # after a wrong clock, ``at`` stays ahead
            if written >= each.pod.leaves:
                break
    return found


class PodWait(Struct, frozen=True):
    """Pods whose present leaves must be replaced."""

    pods: int = 0
    seconds: int = 0  # until the last one has a new leaf by itself, except the overdue ones
    overdue: int = 0  # pods that should have one by now
    restarts: tuple[str, ...] = ()  # commands that replace the pods
    unnamed: int = 0  # workloads that the commands leave out

    @classmethod
    def of(cls, leaves: Sequence[PodReceipt], now: int) -> PodWait:
        """Return the wait for the successors of these leaves."""
        targets = sorted({_target(each.pod) for each in leaves})
        groups = defaultdict[tuple[str, str, str], list[str]](list)
        for cluster_name, namespace, verb, name in targets[:_NAMED_MAX]:
            groups[cluster_name, namespace, verb].append(name)
        pods = {each.holder for each in leaves}
        return cls(
            pods=len(pods),
            seconds=max([0, *(each.renewed_by - now for each in leaves)]),
            overdue=len(pods - {each.holder for each in leaves if each.renewed_by > now}),
            restarts=tuple(
                f"kubectl -n {namespace} {verb} {' '.join(names)}" + (f"  # in {cluster}" if cluster else "")
                for (cluster, namespace, verb), names in groups.items()
            ),
            unnamed=max(0, len(targets) - _NAMED_MAX),
        )

    def lines(self, heading: str = "Pods get new leaves only when their kubelet asks") -> tuple[str, ...]:
        """Return the time and the commands for operators; nothing without pods."""
        if not self.pods:
            return ()
        waiting = self.pods - self.overdue
        times = [f"{waiting} within {ceil(self.seconds / 60)} min"] if waiting else []
        times += [f"{self.overdue} overdue, so check their nodes and the signer"] if self.overdue else []
        more = f"and {self.unnamed} more; after a rotation, `caserver connect ca leaves -root=former` names their pods"
        return (
            f"{heading}: {'; '.join(times)}. To be faster, restart them:",
            *(f"  {each}" for each in (*self.restarts, *([more] if self.unnamed else []))),
        )


NO_PODS = PodWait()


def _target(pod: Pod) -> tuple[str, str, str, str]:
    if pod.workload.partition("/")[0] in RESTARTED:
        return pod.cluster_name, pod.namespace, "rollout restart", pod.workload
    return pod.cluster_name, pod.namespace, "delete", f"pod/{pod.name}"
