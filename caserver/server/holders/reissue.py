"""How many leaves a rotation replaces, and over how many seconds. Pure functions.

A holder replaces one leaf for each of its services, however many it has got. A cache replaces each of its leaves once,
however many holders read it. So the count comes from receipts, and a caller in a loop does not raise it.
A caller that makes up names raises it only so far, and no longer after its deletion.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence

from caserver.common.long_work import Steps
from caserver.server.holders.census import AT_ONCE
from caserver.server.holders.deleted import DeletedCallers, has_left
from caserver.server.holders.identity import Holder, read_holder
from caserver.server.holders.pods import PodReceipt
from caserver.server.holders.receipt import SHARED_FROM, Receipt
from caserver.server.state.machine.revocation import revoked_roots
from caserver.server.state.stored.acl import ACLState
from caserver.server.state.stored.login import HOST_METHOD
from caserver.server.state.stored.model import CAState

RENEW_WINDOW_MIN = 30.0  # seconds; Consul spreads renewals after a rotation over this time
RENEW_SHARE = 0.5  # of the signing limit; the rest is for the requests of clients
URGENT_WINDOW_MIN, URGENT_SHARE = 3.0, 0.9  # the same in a revocation, while services accept the thief
SIGNED_MAX = 500.0  # leaves per second that any leader can sign, whatever the limit allows
HOLDER_LEAVES_MAX = 100  # that count for one holder; further ones wait for its own share of the signing limit
NAMED_LEAVES_MAX = 500  # the same for all names that one caller has given itself
SPARE = 0.0  # ``Receipt.first_at`` of a cached leaf that a rotation does not replace; see ``node.leaf_cache``


def reissued_leaves(state: CAState, receipts: Sequence[Receipt], *, tallied: int, servers: int, now: int) -> Steps[int]:
    """Return how many leaves a rotation replaces. ``tallied`` live leaves are known to have had a receipt.

    For leaves whose receipts are lost, the hosts and tokens in the state give an estimate.
    """
    # Pods renew at their own times.
    replaced = [each for each in receipts if each.not_after > now and not isinstance(each, PodReceipt)]
    held = yield from _held_leaves(state, replaced)
    known = (yield from _of_holders(held)) + _of_caches(replaced, servers)
    # A cached leaf also has a receipt without a holder, and counts only by that one.
    seen = sum(not (each.holder and each.cache) for each in receipts)
    return _with_unknown(state, known, with_receipts=max(seen, tallied), servers=servers)


def _held_leaves(state: CAState, receipts: Iterable[Receipt]) -> Steps[Counter[str]]:
    """Count the services of each holder that orders its own leaves. A deleted caller must not lengthen the window."""
    listed, deleted = {root.id for root in state.roots}, DeletedCallers(state)
    held = set[tuple[str, str]]()
    for done, each in enumerate(receipts, 1):
        if done % AT_ONCE == 0:
            yield
        key = each.holder, each.service
        if each.cache or not each.is_held or key in held:
            continue
        if each.root_id in listed and not (
            deleted.has(read_holder(each.holder), each.index) or has_left(state, each.holder)
        ):
            held.add(key)
    return Counter(holder for holder, _ in held)


def _of_caches(receipts: Iterable[Receipt], servers: int) -> int:
    """Count the cached leaves, at most one per service and server: the receipts of a killed server's cache remain."""
    cached = Counter(each.service for each in receipts if each.cache and not each.holder and each.first_at != SPARE)
    return sum(min(count, servers) for count in cached.values())


def _with_unknown(state: CAState, known: int, *, with_receipts: int, servers: int) -> int:
    """Add an estimate to the ``known`` leaves, if the state counts more live leaves than those ``with_receipts``."""
    live = [root.live_leaves for root in state.roots]
    unknown = sum(live) - with_receipts
    if unknown <= 0:
        return known
    everywhere = known if state.level >= SHARED_FROM else known * servers
    expected = max(everywhere, _registered(state.acl)) + HOLDER_LEAVES_MAX
    return max(known, min(expected, known + unknown, max(live, default=0)))


def _of_holders(leaves: Counter[str]) -> Steps[int]:
    callers = Counter[Holder]()
    for done, (holder, count) in enumerate(leaves.items(), 1):
        callers[read_holder(holder).unnamed] += min(count, HOLDER_LEAVES_MAX)
        if done % AT_ONCE == 0:
            yield
    return sum(min(count, NAMED_LEAVES_MAX) for count in callers.values())


def _registered(acl: ACLState) -> int:
    """Return the number of leaves that the joined hosts and the other tokens probably hold."""
    found = Counter({("", host.id): len(host.services) for host in acl.hosts.values() if host.is_present})
    for token in acl.tokens.values():
        if token.auth_method != HOST_METHOD:
            caller = token.auth_method, token.subject if token.auth_method else token.accessor_id
            found[caller] += len(token.service_identities) or 1
    return _capped(found)


def _capped(leaves: Counter[tuple[str, str]]) -> int:
    return sum(min(count, HOLDER_LEAVES_MAX) for count in leaves.values())


def renew_window(state: CAState, leaves: int) -> float:
    """Return the seconds over which so many leaves are replaced, at the signing limit in force."""
    return urgent_window(state, leaves) if revoked_roots(state) else reissue_time(leaves, _limit(state))


def urgent_window(state: CAState, leaves: int) -> float:
    """Return the same for a revocation."""
    return max(URGENT_WINDOW_MIN, leaves / (URGENT_SHARE * min(_limit(state) or SIGNED_MAX, SIGNED_MAX)))


def _limit(state: CAState) -> float:
    return state.configuration.stored.effective.csr_max_per_second if state.configuration else 0.0


def reissue_time(leaves: int, limit: float) -> float:
    """Return the seconds in which leaves are replaced with ``RENEW_SHARE`` of the signing limit; 0 means no limit."""
    return max(RENEW_WINDOW_MIN, leaves / (RENEW_SHARE * min(limit or SIGNED_MAX, SIGNED_MAX)))
