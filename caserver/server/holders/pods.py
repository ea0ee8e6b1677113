"""Pods of Kubernetes as holders: which leaves they use, and when they get new ones. Pure functions.

A pod does not follow the CA as an agent does. Its kubelet asks for the next leaf at a time that was fixed with the former
one, so only a restart is faster.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Sequence
from math import ceil
from operator import attrgetter

from msgspec import Struct

from caserver.common.note_codes import NoteCode
from caserver.common.notes import Note
from caserver.common.pod_times import PROJECTION, REFRESH_DELAY, REFRESH_MARGIN
from caserver.common.text.quoting import first_few
from caserver.server.holders.identity import Holder, Kind
from caserver.server.holders.receipt import Receipt
from caserver.server.state.stored.model import CAState
from caserver.server.state.stored.value import Value

PODS_LEVEL = 3

OLD_ROOTS = Note(
    NoteCode.PODS_KEEP_OLD_ROOTS,
    f"pods accept the stolen leaves for up to {PROJECTION} s after the withdrawal, and longer while no signer runs",
    seconds=PROJECTION,
)
RESTARTED = ("deployment", "statefulset", "daemonset")  # kinds that ``kubectl rollout restart`` knows
_KEPT = 3  # delivered leaves for each projection
_NAMED_MAX = 20  # workloads in a text
_SIGNERS_NAMED_MAX = 5


def pod_holder(uid: str) -> str:
    """Return the name of a pod in receipts."""
    return Holder(Kind.POD, uid).text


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
        return pod_holder(self.uid)

    @property
    def title(self) -> str:
        """The name for operators."""
        owner = f" of {self.workload}" if self.workload else ""
        return f"pod {self.namespace}/{self.name}{owner}" + (f" in {self.cluster_name}" if self.cluster_name else "")


class PodReceipt(Receipt, frozen=True, array_like=True, gc=False):
    """A server sent a leaf to the signer of a pod."""

    pod: Pod
    refresh_at: int  # in plans, 0 while no signer can get its successor
    anchor: str  # ID of the root at which its chain ends
    delivered_at: int = 0  # when a signer reported that Kubernetes has the leaf; 0: the pod may have it or not

    @property
    def renewed_by(self) -> int:
        """When the pod has the next leaf, if its kubelet and the signer run."""
        return min(self.refresh_at + REFRESH_DELAY + PROJECTION, self.not_after)


class ServedPod(PodReceipt, frozen=True, array_like=True, gc=False):
    """A leaf in a plan, with the callers that can get its successor. It is never stored or sent.

    Any caller with the permission can make a pod up, and so choose the time and the advice of a plan.
    """

    signers: tuple[str, ...] = ()  # their ``Signer.title``; none while ACLs are off


PodLeaves = Callable[[CAState], Sequence[PodReceipt]]  # returns those in use


class Signer(Value, frozen=True, array_like=True):
    """The latest call of one caller for a cluster. It shows that there are pods, although their receipts may be lost."""

    cluster: str
    account: str  # as in ``Gate.account``
    accessor_id: str  # of its token; empty while ACLs are off
    renewal: int  # seconds in which each of its pods gets a new leaf
    seen_at: float

    @property
    def title(self) -> str:
        """The name for operators. The command line of 0.3.0 repeats a line of advice unless it ends with KIND/NAME."""
        return f"token/{self.accessor_id}"


def refresh_at(not_before: int, not_after: int, wanted: int) -> int:
    """Return when the kubelet should ask for the next leaf: ``wanted`` seconds after the start, or at half of the life."""
    return not_before + max(REFRESH_MARGIN, min(wanted, (not_after - not_before) // 2))


def latest_leaves(leaves: Sequence[PodReceipt], now: float) -> list[PodReceipt]:
    """Return the receipts of the leaves that one pod may still use.

    A leaf counts until the kubelet has written its successor. Otherwise a leaf that never reached the pod would hide the
    old root from a plan. A released leaf means that the pod has ended, so no earlier leaf counts.

    A caller in a loop must not lengthen the result. So only the latest delivered leaves are all kept. The other leaves are
    grouped by their roots, and each group keeps the leaf that expires last: it shows for how long the pod may need these roots.
    """
    kept = list[PodReceipt]()
    last_to_expire = dict[tuple[str, str], PodReceipt]()  # of the other leaves, by root and anchor
    written = list[int]()  # expiry of each later leaf that the kubelet has had the time to write
    for leaf in sorted(leaves, key=attrgetter("index"), reverse=True):
        if not leaf.is_held:
            kept.append(leaf)
            break
        if _is_replaced(leaf, written, now):
            continue
        if leaf.delivered_at and leaf.delivered_at + PROJECTION <= now:
            written.append(leaf.not_after)
        roots = leaf.root_id, leaf.anchor
        if leaf.delivered_at and len(kept) < _KEPT * leaf.pod.leaves:
            kept.append(leaf)
        elif roots not in last_to_expire or leaf.not_after > last_to_expire[roots].not_after:
            last_to_expire[roots] = leaf
    return [*kept, *last_to_expire.values()]


def _is_replaced(leaf: PodReceipt, written: Sequence[int], now: float) -> bool:
    """Return whether a leaf has a successor among the later leaves, which expire at the times in ``written``."""
    if len(written) < leaf.pod.leaves:
        return False
    if leaf.pod.leaves == 1:
        return True
    # A request does not name its projection, so a short leaf must not count as the successor of a long leaf.
    return leaf.renewed_by <= now and leaf.not_after <= max(written, default=0)


class PodWait(Struct, frozen=True):
    """Pods whose present leaves must be replaced."""

    pods: int = 0
    seconds: int = 0  # until all pods have new leaves without a restart; overdue and unserved pods do not count
    overdue: int = 0  # pods that should have a new leaf by now
    unserved: int = 0  # pods without a signer; a revoked thief may have made them up
    restarts: tuple[Note, ...] = ()  # commands that replace the pods
    unnamed: int = 0  # workloads that the commands leave out

    @classmethod
    def of(cls, leaves: Sequence[PodReceipt], now: int) -> PodWait:
        """Return the wait for the successors of these leaves."""
        served = [each for each in leaves if each.refresh_at]
        # The slowest come first, so that the signer that decides the time is always named.
        targets = [*dict.fromkeys(map(_target, sorted(served, key=attrgetter("renewed_by"), reverse=True)))]
        groups = defaultdict[tuple[str, str], list[str]](list)
        for comment, verb, name in sorted(targets[:_NAMED_MAX]):
            groups[comment, verb].append(name)
        pods, with_signer = {each.holder for each in leaves}, {each.holder for each in served}
        return cls(
            pods=len(pods),
            seconds=max([0, *(each.renewed_by - now for each in served)]),
            overdue=len(with_signer - {each.holder for each in served if each.renewed_by > now}),
            unserved=len(pods - with_signer),
            restarts=tuple(_restart(verb, names, comment) for (comment, verb), names in groups.items()),
            unnamed=max(0, len(targets) - _NAMED_MAX),
        )

    def lines(
        self,
        code: NoteCode = NoteCode.PODS_RENEW_LATE,
        heading: str = "Pods get new leaves only when their kubelet asks",
    ) -> tuple[Note, ...]:
        """Return the time and the commands for operators; nothing without pods."""
        if not self.pods:
            return ()
        waiting = self.pods - self.overdue - self.unserved
        times = [f"{waiting} within {ceil(self.seconds / 60)} min"] if waiting else []
        times += [f"{self.overdue} overdue, so check their nodes and the signer"] if self.overdue else []
        times += [f"{self.unserved} without a signer whose token allows their service"] if self.unserved else []
        text = f"{heading}: {'; '.join(times)}." + (" To be faster, restart them:" if self.restarts else "")
        summary = Note(code, text, waiting=waiting, seconds=self.seconds, overdue=self.overdue, unserved=self.unserved)
        if not self.unnamed:
            return summary, *self.restarts
        more = f"  and {self.unnamed} more; after a rotation, `caserver services -root=former` names their pods"
        return summary, *self.restarts, Note(NoteCode.MORE_WORKLOADS, more, count=self.unnamed)


NO_PODS = PodWait()


def _restart(command: str, workloads: list[str], comment: str) -> Note:
    line = f"  {command} {' '.join(workloads)}" + (f"  # {comment}" if comment else "")
    return Note(NoteCode.RESTART_PODS, line, command=command, workloads=workloads, comment=comment)


def _target(leaf: PodReceipt) -> tuple[str, str, str]:
    """Return comment, beginning and workload of the advice. Any caller can name a pod, so no command deletes one."""
    pod, facts = leaf.pod, list[str]()
    if pod.cluster_name:
        facts.append(f"in {pod.cluster_name}")
    if isinstance(leaf, ServedPod) and leaf.signers:
        facts.append(named_signers(leaf.signers))
    comment = "; ".join(facts)
    if pod.workload.partition("/")[0] in RESTARTED:
        return comment, f"kubectl -n {pod.namespace} rollout restart", pod.workload
    return comment, "# replace by hand:", f"{pod.namespace}/{pod.name}"


def named_signers(titles: Sequence[str]) -> str:
    """Return the words that name signers beside an advice."""
    return f"signer: {first_few(list(titles), _SIGNERS_NAMED_MAX)}"
