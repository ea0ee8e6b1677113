"""Holders that are behind after a rotation. Pure functions.

The ledger says which leaves exist, and receipts say who got them. A leaf in the ledger without complete receipts has an
unknown holder. So a lost receipt, whatever the cause, never makes a service count as moved.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Iterator, Mapping
from math import ceil

from msgspec import Struct, field

from caserver.state.acl import ANONYMOUS_ID, Token
from caserver.state.contacts import is_shared, machines, successors
from caserver.state.hosts import NAMES_LEVEL, host_title
from caserver.state.ledger import hour_is_over
from caserver.state.login import HOST_METHOD
from caserver.state.model import HOUR, CAState, LeafBatch
from caserver.state.pods import PodReceipt, named_signers
from caserver.state.receipt import Receipt
from caserver.state.removals import removals_of

_AT_ONCE = 2000  # receipts or batches; a few milliseconds of work
_NAMED_MAX = 3  # hosts in a reason


def holder_of(token: Token | None, address: str, level: int = NAMES_LEVEL, name: str = "") -> str:
    """Name a caller. The name outlasts a new login, and the address tells machines apart that share a token or key.

    ``name`` replaces the address of a caller that knows a better one. A host has a name of its own.
    """
    place = f"on {name}" if name else f"at {address}"
    if token is None or token.accessor_id == ANONYMOUS_ID:
        return f"caller {place}" if name else f"address {address}"
    if token.auth_method == HOST_METHOD:
        return f"host {token.subject} at {address}" if level >= NAMES_LEVEL else f"host {token.subject}"
    if token.auth_method:
        return f"login {token.auth_method}/{token.subject} {place}"
    return f"token {token.accessor_id} {place}"


class Census(Struct):
    """The holders that depend on former roots. All but ``unlisted`` and the facts of pods are by service."""

    behind: dict[str, dict[str, LeafBatch]] = field(default_factory=dict)  # holder -> the leaf that it got last
    deleted: dict[str, dict[str, LeafBatch]] = field(default_factory=dict)  # as ``behind``; they get no new leaf
    unknown: dict[str, dict[str, LeafBatch]] = field(default_factory=dict)  # root ID -> a leaf of unknown holders
    moved_at: dict[str, int] = field(default_factory=dict)  # when its last holder came to the active root
    unlisted: dict[str, str] = field(default_factory=dict)  # root ID -> why the ledger may lack leaves under it
    clones: dict[tuple[str, str], str] = field(
        default_factory=dict
    )  # service, root ID -> the host that makes it unknown
    pods: list[PodReceipt] = field(default_factory=list)  # the leaves that pods use, under any root
    pod_renewal: int = 0  # seconds in which every pod gets a new leaf; 0 without a signer
    pod_signers: tuple[str, ...] = ()  # whose calls have set that time

    def old_leaves(self, service: str) -> list[LeafBatch]:
        """Return the leaves under former roots that a service uses, or may use."""
        return [*self.behind.get(service, {}).values(), *self.unknown.get(service, {}).values()]

    def doubt(self, root_ids: Collection[str] = ()) -> str:
        """Return why further holders may depend on these roots, by default on any; empty if all are known."""
        reasons = sorted({why for root_id, why in self.unlisted.items() if not root_ids or root_id in root_ids})
        unknown = ((service, root_id) for service, leaves in self.unknown.items() for root_id in leaves)
        causes = {self.clones.get(each, "") for each in unknown if not root_ids or each[1] in root_ids}
        if hosts := sorted(causes - {""}):
            reasons.append(f"several machines at one address use the key of host {', '.join(hosts[:_NAMED_MAX])}")
        if "" in causes:
            reasons.append(
                "some leaves have no record of their holders, as after a server failure or at cluster level 1"
            )
        if reasons and self.pod_renewal:
            minutes = ceil(self.pod_renewal / 60)
            reasons.append(f"restart all pods from before the rotation, or wait until {minutes} min after it")
            reasons += [named_signers(self.pod_signers)] if self.pod_signers else []
        return "; ".join(reasons)

    def take(
        self,
        state: CAState,
        receipts: Iterable[Receipt],
        *,
        heard: Collection[str],
        restored_at: int,
        now: int,
        complete: Collection[str] = (),
    ) -> Iterator[None]:
        """Fill a census that has only its ``pods``; yields after every few milliseconds of work.

        ``heard`` are the processes whose receipts are all there. The latest restore was not after ``restored_at``.
        ``complete`` are roots whose leaves are known to have had receipts; they need no comparison with the ledger.
        """
        active: set[str] = {root.id for root in state.roots if root.active}
        accounted = Counter[tuple[int, str]]()  # leaves with complete receipts, by batch and service
        latest = dict[tuple[str, str], Receipt]()
        arrived = dict[tuple[str, str], float]()  # first receipt under the active root
        renamed = successors(state.acl)
        for done, each in enumerate(receipts, 1):
            key = each.service, self._holder(state, each, renamed, active, now)
            if not each.cache or (not each.holder and each.cache in heard):
                accounted[each.index, each.service] += 1
            is_over = each.not_after <= now and each.root_id not in active  # an earlier leaf may live longer
            if each.is_held and not (is_over or isinstance(each, PodReceipt)) and each.at >= latest.get(key, each).at:
                latest[key] = each
            if each.is_held and each.root_id in active:
                arrived[key] = min(each.first_at, arrived.get(key, each.first_at))
            if done % _AT_ONCE == 0:
                yield
        # A pod is behind as long as one of its leaves is.
        latest |= {
            (each.service, each.holder): each for each in sorted(self.pods, key=lambda x: x.root_id not in active)
        }
        yield from self._sort(state, latest, arrived, active)
        yield from self._compare(state, accounted, active.union(complete), now)
        self.unlisted |= {
            root.id: "leaves of Consul, or from after the restored backup, are not in the ledger"
            for root in state.roots
            if not root.active and root.create_index <= state.restored_index and now < restored_at + root.leaf_ttl_max
        }

    def _sort(
        self,
        state: CAState,
        latest: Mapping[tuple[str, str], Receipt],
        arrived: Mapping[tuple[str, str], float],
        active: Collection[str],
    ) -> Iterator[None]:
        """Enter each holder as moved, behind or deleted. The keys are service and holder."""
        deleted_tokens = set(removals_of(state).tokens or ())
        for done, (key, each) in enumerate(latest.items(), 1):
            if each.root_id in active:
                self.moved_at[each.service] = max(
                    int(arrived.get(key, each.first_at)), self.moved_at.get(each.service, 0)
                )
            else:
                is_over = _is_deleted(state, each, deleted_tokens) or _lacks_service(state, *key)
                found = self.deleted if is_over else self.behind
                name = each.pod.title if isinstance(each, PodReceipt) else _named(state, key[1])
                found.setdefault(each.service, {})[name] = each.batch
            if done % _AT_ONCE == 0:
                yield

    def _holder(
        self, state: CAState, receipt: Receipt, renamed: Mapping[str, str], active: Collection[str], now: int
    ) -> str:
        """Return the holder of a receipt. A host may change its address, so that counts only if its key is shared."""
        kind, name = _caller(receipt.holder)
        if kind != "host":
            return receipt.holder
        if (host := state.acl.host(name)) is None or not is_shared(host):
            return f"host {renamed.get(name, name)}"
        addresses = [each.address for each in machines(host)]
        if len(set(addresses)) < len(addresses) and receipt.root_id not in active and receipt.not_after > now:
            self.unknown.setdefault(receipt.service, {})[receipt.root_id] = receipt.batch
            self.clones[receipt.service, receipt.root_id] = host_title(host)
        return receipt.holder

    def _compare(
        self, state: CAState, accounted: Counter[tuple[int, str]], skipped: set[str], now: int
    ) -> Iterator[None]:
        """Find the leaves under former roots that lack receipts, or are missing in the ledger."""
        missing = {root.id: Counter(dict(root.live_by_hour)) for root in state.roots if root.id not in skipped}
        batches = (batch for within in state.ledger.hours.values() for batch in within.batches.values())
        for done, batch in enumerate(batches, 1):
            if batch.root_id in missing:
                missing[batch.root_id][batch.not_after // HOUR] -= len(batch.services)
                for service in batch.services if batch.not_after > now else ():
                    accounted[batch.index, service] -= 1
                    if accounted[batch.index, service] < 0:
                        leaves = self.unknown.setdefault(service, {})
                        leaves[batch.root_id] = max(batch, leaves.get(batch.root_id, batch), key=lambda b: b.index)
            if done % _AT_ONCE == 0:
                yield
        for root_id, hours in missing.items():
            if not all(hour_is_over(hour, now) for hour in +hours):
                self.unlisted[root_id] = "the ledger is full and has dropped leaves"


def _caller(holder: str) -> tuple[str, str]:
    """Return the first two words of a holder, such as ``host`` and its ID."""
    kind, _, rest = holder.partition(" ")
    return kind, rest.partition(" ")[0]


def _is_deleted(state: CAState, receipt: Receipt, deleted_tokens: Collection[str]) -> bool:
    kind, name = _caller(receipt.holder)
    if kind == "host" and state.acl.host(name) is None:  # a host that only a restore has lost still serves
        return receipt.index > state.restored_index or name in removals_of(state).hosts
    return kind == "token" and name in deleted_tokens and name not in state.acl.tokens  # a restore may bring it back


def _lacks_service(state: CAState, service: str, holder: str) -> bool:
    """Return whether a host may no longer get leaves of a service, after an update or a new join."""
    (kind, name), mode = _caller(holder), state.acl.mode
    if kind != "host" or not (mode and mode.enabled) or mode.default_allow or (host := state.acl.host(name)) is None:
        return False
    return service not in host.services and service.removesuffix("-sidecar-proxy") not in host.services


def _named(state: CAState, holder: str) -> str:
    kind, name = _caller(holder)
    return holder.replace(name, host_title(host), 1) if kind == "host" and (host := state.acl.host(name)) else holder
