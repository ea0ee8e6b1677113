"""An index of the receipts that matter for pods, and the signers of their clusters.

A pod has a receipt for each hour of a day, but uses only the last ones. Signers ask often, so no request walks all receipts.

A pod with several leaves is behind until a new leaf outlives each old leaf. So after the lifetime of leaves was shortened, a
revocation also waits for the longer leaves, unless the pods restart. With the defaults, 10,000 pods fill the ledger.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from functools import cache

from msgspec.structs import astuple, replace

from caserver.server.holders.pods import PodReceipt, ServedPod, Signer, latest_leaves
from caserver.server.state.stored.acl import ACLState
from caserver.server.state.stored.login import HOST_METHOD

MaySign = Callable[[str, str], bool]  # whether the token with an accessor ID may have leaves of a service

SIGNERS_MAX = 256
_SKEW = 60  # seconds by which the clock of another server may be ahead
_LASTS = 86400  # seconds for which a silent signer may still have pods: the usual life of a leaf


class PodTable:
    """The latest receipts of each pod, by cluster."""

    def __init__(self, may_sign: MaySign) -> None:
        self._may_sign = may_sign
        self._clusters: dict[str, dict[tuple[str, str], list[PodReceipt]]] = {}  # holder and service -> receipts
        self.signers: dict[tuple[str, str], Signer] = {}  # by cluster and account, in the order of their calls

    def add(self, receipt: PodReceipt) -> PodReceipt:
        """Enter a new or changed receipt. Return it with the description that the other receipts of its pod share."""
        pods, key = self._clusters.setdefault(receipt.pod.cluster, {}), (receipt.holder, receipt.service)
        known = pods.get(key, [])
        if known and known[0].pod == receipt.pod:
            receipt = replace(receipt, pod=known[0].pod)
        leaves = [receipt, *(each for each in known if each.serial != receipt.serial)]
        pods[key] = latest_leaves(leaves, max(each.delivered_at for each in leaves))
        return receipt

    def keep(self, is_known: Callable[[PodReceipt], bool]) -> None:
        """Forget the receipts that the server has dropped."""
        kept = (
            (cluster, {key: found for key, leaves in pods.items() if (found := [*filter(is_known, leaves)])})
            for cluster, pods in self._clusters.items()
        )
        self._clusters = {cluster: pods for cluster, pods in kept if pods}

    def in_use(self, now: float, cluster: str | None = None) -> Iterator[PodReceipt]:
        """Yield the leaves that pods may use now, in one cluster or in all."""
        for pods in self._clusters.values() if cluster is None else [self._clusters.get(cluster, {})]:
            for leaves in pods.values():
                yield from (each for each in latest_leaves(leaves, now) if each.is_held and each.not_after > now)

    def for_plans(self, acl: ACLState, now: float) -> list[PodReceipt]:
        """Return the leaves in use, with the signers that may get their successors; without one, with no time of refresh."""
        by_cluster = defaultdict[str, list[Signer]](list)
        for each in self._working(acl):
            by_cluster[each.cluster].append(each)

        @cache
        def signers_of(cluster: str, service: str) -> tuple[str, ...] | None:
            found = [
                each
                for each in by_cluster[cluster]
                if not each.accessor_id or self._may_sign(each.accessor_id, service)
            ]
            return _titles(found) if found else None

        def planned(leaf: PodReceipt) -> PodReceipt:
            signers = signers_of(leaf.pod.cluster, leaf.service)
            return replace(leaf, refresh_at=0) if signers is None else ServedPod(*astuple(leaf), signers)  # type: ignore[call-arg]

        return [*map(planned, self.in_use(now))]

    def renewal(self, acl: ACLState, now: float) -> int:
        """Return the seconds in which all pods get new leaves, also those without a receipt; 0 without a signer."""
        return max((each.renewal for each in self._recent(acl, now)), default=0)

    def renewers(self, acl: ACLState, now: float) -> tuple[str, ...]:
        """Name the signers that count for ``renewal``."""
        return _titles(self._recent(acl, now))

    def add_signer(self, signer: Signer, now: float) -> None:
        """Note a call of a signer, unless a later one is known. A time in the future comes from a wrong clock."""
        known = self.signers.get(key := (signer.cluster, signer.account))
        if known is None or max(known, signer, key=lambda each: (each.seen_at <= now + _SKEW, each.seen_at)) is signer:
            self.signers.pop(key, None)
            self.signers[key] = signer
        if len(self.signers) > SIGNERS_MAX:  # a caller that makes up clusters displaces only its own
            counts = Counter(account for _, account in self.signers)
            # Shared clusters go last: plans would name only the other signer beside the pods of this caller.
            callers = Counter(cluster for cluster, _ in self.signers)
            del self.signers[max(self.signers, key=lambda each: (counts[each[1]], callers[each[0]] == 1))]

    def _recent(self, acl: ACLState, now: float) -> list[Signer]:
        return [each for each in self._working(acl) if abs(now - each.seen_at) < _LASTS]

    def _working(self, acl: ACLState) -> Iterator[Signer]:
        """Yield the signers whose token exists. A server of 0.3.0 also passes on hosts, which are no signers."""
        for each in self.signers.values():
            token = acl.tokens.get(each.accessor_id)
            if not each.accessor_id or (token is not None and token.auth_method != HOST_METHOD):
                yield each


def _titles(signers: list[Signer]) -> tuple[str, ...]:
    """Name the signers that have a token, slowest first."""
    slowest = sorted(signers, key=lambda each: (-each.renewal, each.accessor_id))
    return tuple(dict.fromkeys(each.title for each in slowest if each.accessor_id))
