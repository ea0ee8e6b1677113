"""``/v1/connect/ca/status`` and ``leaves``: who has leaves under which root, and how far a rotation is.

Any server answers from its own state, and from the receipts of all servers that answer it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from contextlib import suppress
from datetime import datetime
from heapq import nsmallest
from math import inf
from typing import Annotated

from msgspec import Meta, Struct
from msgspec.structs import replace

from caserver.common.awaiting import first, within
from caserver.common.environment import epoch_seconds, release
from caserver.common.text.fields import go_duration
from caserver.errors import InvalidQuery
from caserver.health.holder_states import HolderState
from caserver.pki.certificates import describe
from caserver.pki.chain import accepts
from caserver.server.api.call import Call, NodeView, Reply, json_reply
from caserver.server.api.documents.ca import Count, Document, instant
from caserver.server.api.documents.holders import AtRisk, Failing, Straggler
from caserver.server.api.freshness import block, fresh_state, metadata, refresh, wait_time
from caserver.server.api.handlers.connect_ca import check_ca
from caserver.server.holders.census import Census
from caserver.server.holders.findings import rank_of
from caserver.server.holders.identity import UNKNOWN
from caserver.server.holders.progress import Progress, progress
from caserver.server.holders.remedies import words_of
from caserver.server.node.survey import Survey
from caserver.server.raft.ports import Leadership
from caserver.server.replication.selectors import urgent_facts
from caserver.server.state.machine.removals import withdrawn_ids
from caserver.server.state.machine.revocation import is_unfinished
from caserver.server.state.stored.model import CARoot, CAState, LeafBatch
from caserver.server.state.views.lifecycle import kept_because, listed_until, renew_at
from caserver.server.state.views.lineage import lineage
from caserver.server.state.views.links import NewChains
from caserver.server.state.views.live_services import ServiceLeaves

PAUSE = 1.0  # seconds between two answers to a blocking query while only leaves change
PAGE = 100  # services in an answer
PAGE_MAX = 1000
NAMED = 10  # holders in the status
_FORMER = "former"  # stands for all former roots


class RootStatus(Document, frozen=True):
    """A root of the trust bundle and the leaves that depend on it."""

    id: str
    active: bool
    provider: str
    issuer: Annotated[str, Meta(description="RFC 4514")]
    not_after: datetime
    live_leaves: Annotated[int, Meta(description="Exact to the hour.")]
    last_leaf_expires_at: datetime | None
    distrusted_at: Annotated[datetime | None, Meta(description="When an operator declared its key compromised.")]
    removed_at: datetime | None
    kept_because: Annotated[str, Meta(description="Why it is not removed earlier.")]
    chain_ends_at: Annotated[datetime | None, Meta(description="When the chain below an external root expires.")]

    @classmethod
    def of(cls, state: CAState, root: CARoot, kept: int | None, now: int, unsigned: int) -> RootStatus:
        """Build the document of one root; its provider has not signed ``unsigned`` of the recorded leaves."""
        return cls(
            id=root.id,
            active=root.active,
            provider=root.provider,
            issuer=describe(root.pem).issuer,
            not_after=instant(root.not_after),
            live_leaves=root.live_leaves - unsigned,
            last_leaf_expires_at=instant(root.leaf_not_after_max) if root.leaf_not_after_max else None,
            distrusted_at=None if root.distrusted_at is None else instant(root.distrusted_at),
            removed_at=None if kept is None else instant(kept),
            kept_because=kept_because(state, root, kept, now),
            chain_ends_at=instant(lineage(root).usable_until) if root.below else None,
        )


class ProgressPoint(Document, frozen=True):
    """Services that have moved until an instant."""

    at: datetime
    moved: Count


class Holder(Document, frozen=True):
    """A host, token or address whose latest leaf of a service is under a former root."""

    service: str
    holder: str
    root_id: str
    expires_at: datetime
    reason: Annotated[str, Meta(description="A code; empty if its leaf works under the active root, too.")] = ""
    problem: str = ""
    remedy: str = ""
    last_contact: datetime | None = None
    state: HolderState = HolderState.UPDATING

    @classmethod
    def of(cls, survey: Survey, service: str, name: str, leaf: LeafBatch) -> Holder:
        """Build the document."""
        holder, found = cls(service, name, leaf.root_id, instant(leaf.not_after)), survey.by_name.get((service, name))
        if found is None:
            return holder
        (problem, remedy), contact = words_of(found), instant(found.last_contact) if found.last_contact else None
        return replace(
            holder, reason=found.reason, problem=problem, remedy=str(remedy), last_contact=contact, state=found.state
        )

    @classmethod
    def some(cls, survey: Survey, services: Iterable[str], most: int) -> tuple[Holder, ...]:
        """Build the documents of the first holders of these services."""
        found = ((name, *each) for name in services for each in survey.census.behind.get(name, {}).items())
        ranked = ((rank_of(survey.by_name.get((service, name))), service, name, leaf) for service, name, leaf in found)
        return tuple(cls.of(survey, service, name, leaf) for _, service, name, leaf in nsmallest(most, ranked))


Doubt = Annotated[str, Meta(description="Why further holders may be behind; empty if all are known.")]


class RotationStatus(Document, frozen=True):
    """Rotation until the last leaf under a former root expires."""

    from_root_id: str
    to_root_id: str
    cross_signed: Annotated[
        bool, Meta(description="Whether services that know only the former root accept new leaves.")
    ]
    started_at: datetime
    services: Count
    moved: Annotated[int, Meta(description="Services whose holders have all received a leaf under the new root.")]
    moved_at: Annotated[datetime, Meta(description="When the last service moved, or is expected to.")]
    last_leaf_expires_at: datetime
    old_root_removed_at: datetime | None
    progress: Annotated[tuple[ProgressPoint, ...], Meta(description="At most 60 points; those after now are expected.")]
    stalled: Annotated[str, Meta(description="Why no service can move now; empty if they can.")]
    holders_behind: Count
    behind: Annotated[tuple[Holder, ...], Meta(description=f"The first {NAMED} of them.")]
    unknown: Doubt

    @classmethod
    def of(cls, state: CAState, found: Progress, survey: Survey, leadership: Leadership, now: int) -> RotationStatus:
        """Build the document."""
        former, active, kept = found.former, found.active, listed_until(state, now).get(found.former.id)
        census, is_stalled = survey.census, leadership.leader is None and found.moved < found.services
        return cls(
            from_root_id=former.id,
            to_root_id=active.id,
            cross_signed=accepts(former.pem, lineage(active).issuer, NewChains(state, active).at(now), instant(now)),
            started_at=instant(found.started_at),
            services=found.services,
            moved=found.moved,
            moved_at=instant(found.moved_at),
            last_leaf_expires_at=instant(found.ends_at),
            old_root_removed_at=None if kept is None else instant(kept),
            progress=tuple(ProgressPoint(instant(at), moved) for at, moved in found.points),
            stalled="No leader is known, so no leaf can be signed" if is_stalled else "",
            holders_behind=sum(map(len, census.behind.values())),
            behind=Holder.some(survey, census.behind, NAMED),
            unknown=census.doubt(),
        )


class Indexes(Document, frozen=True):
    """Indexes of the last changes: only what has changed needs another look."""

    roots: Annotated[int, Meta(description="Of roots and configuration, on which the forecast depends, too.")]
    leaves: Count


class BackupStatus(Document, frozen=True):
    """The automatic backups of the server that answers."""

    enabled: bool
    last_at: Annotated[datetime | None, Meta(description="When the last good one was written.")]

    @classmethod
    def of(cls, node: NodeView) -> BackupStatus:
        """Build the document."""
        age = node.telemetry.backup_age()
        last_at = None if age is None else instant(round(node.clock.now().timestamp() - age))
        return cls(node.settings().snapshot.dir is not None, last_at)


class CAStatus(Document, frozen=True):
    """Roots, number of leaves, and the rotation in progress."""

    datacenter: str
    node: str
    leader: str
    revision: str
    trust_domain: str
    services: Count
    leaves: Count
    truncated: Annotated[bool, Meta(description="Whether old leaves are missing in the list of leaves.")]
    denied_services: tuple[str, ...]
    roots: tuple[RootStatus, ...]
    csr_waits: Annotated[bool, Meta(description="Whether a CSR waits for its chain.")]
    revoking: Annotated[bool, Meta(description="Whether a revocation is unfinished.")]
    rotation: RotationStatus | None
    indexes: Indexes
    backups: BackupStatus
    failing: Failing
    at_risk: AtRisk
    problems: Annotated[tuple[Straggler, ...], Meta(description=f"The first {NAMED} holders of each of these kinds.")]


class ServiceStatus(Document, frozen=True):
    """Live leaves of one service; root and times are those of its newest leaf, or of an old one that may be in use."""

    service: str
    leaves: Count
    root_id: str
    issued_at: datetime
    renews_at: Annotated[datetime, Meta(description="When it is renewed at the latest.")]
    expires_at: datetime
    holders_behind: Count
    behind: Annotated[tuple[Holder, ...], Meta(description=f"The first {PAGE} of them.")]
    holders_unknown: Annotated[bool, Meta(description="Whether it is unknown who has some of its old leaves.")]
    failing: Failing

    @classmethod
    def of(cls, service: str, count: int, leaf: LeafBatch, survey: Survey, failing: int) -> ServiceStatus:
        """Build the document of one service."""
        census = survey.census
        return cls(
            service=service,
            leaves=count,
            root_id=leaf.root_id,
            issued_at=instant(leaf.issued_at),
            renews_at=instant(int(renew_at(leaf.not_before, leaf.not_after, 1.0, now=leaf.issued_at))),
            expires_at=instant(leaf.not_after),
            holders_behind=len(census.behind.get(service, ())),
            behind=Holder.some(survey, [service], PAGE),
            holders_unknown=service in census.unknown or UNKNOWN.text in census.behind.get(service, ()),
            failing=failing,
        )


class LiveLeaves(Document, frozen=True):
    """Some of the services with live leaves."""

    total: Count
    matched: Count
    truncated: Annotated[bool, Meta(description="Whether old leaves are missing.")]
    leaves: tuple[ServiceStatus, ...]
    unknown: Doubt
    failing: Annotated[Count, Meta(description="Holders that report a failure, of all services that the search finds.")]
    problems: Annotated[
        tuple[Straggler, ...],
        Meta(description=f"The first {PAGE} of them, of those at risk, and of those with a denied service."),
    ]


class _View(Struct, frozen=True):
    """The present state with its services and holders. It is valid until the caller awaits something."""

    state: CAState
    services: dict[str, ServiceLeaves]
    survey: Survey
    unsigned: Counter[str]  # recorded leaves that the provider has not signed, by root
    index: int  # of the status


async def _look(node: NodeView) -> _View:
    """Return the present view."""
    while True:
        before = node.log.state
        survey = await node.surveyor.current()
        index = node.status_index(node.log.state, node.log.leadership)
        state, services = await node.inventory.read()
        if (state.roots_index, state.restored_index) == (before.roots_index, before.restored_index):
            break
    census = survey.census
    unlisted = (census.behind.keys() | census.unknown.keys()) - services.by_name.keys()  # as after a restore
    others = {name: ServiceLeaves(len(old := census.old_leaves(name)), old[0]) for name in unlisted}
    return _View(state, services.by_name | others, survey, services.unsigned, index)


def _is_truncated(state: CAState) -> bool:
    """Return whether leaves were evicted from the ledger."""
    return sum(root.live_leaves for root in state.roots) > state.ledger.leaf_count


async def get_status(node: NodeView, call: Call) -> Reply:
    """Return the roots, the number of unexpired leaves of each root, and the progress of a rotation.

    ``HoldersBehind`` counts the holders that are behind, and ``Behind`` names the first of them. A service with
    ``HoldersUnknown`` does not count as moved. All services have moved only if ``Moved`` equals ``Services`` and
    ``Unknown`` is empty.
    """
    check_ca(node, call)
    await fresh_state(node, call)
    if call.options.index:
        await _news(node, call)
    view = await _look(node)
    return json_reply(node, call, _status(node, view), metadata(node, view.index, stale=call.options.stale))


async def _news(node: NodeView, call: Call) -> None:
    """Wait like every blocking query, but ``PAUSE`` seconds at least if only leaves or their holders change."""
    log, options, began = node.log, call.options, node.clock.monotonic()
    seen = urgent_facts(log.state, log.leadership)
    await first(block(node, call, node.status_index), node.surveyor.changed(node.surveyor.edition))
    left = began + min(PAUSE, wait_time(options, began)) - node.clock.monotonic()
    with node.blocked.slot(), suppress(TimeoutError):
        await within(node.clock, max(0.0, left), log.changed(urgent_facts, seen))
    await refresh(node, options)


def _status(node: NodeView, view: _View) -> CAStatus:
    state, services, survey, unsigned = view.state, view.services, view.survey, view.unsigned
    leadership, now = node.log.leadership, epoch_seconds(node.clock)
    found = progress(state, services, survey.census, now, node.receipts.window(state))
    listed = listed_until(state, now)
    roots = sorted(state.roots, key=lambda each: not each.active)
    return CAStatus(
        datacenter=node.settings().datacenter,
        node=node.node_name,
        leader=leadership.leader or "",
        revision=release(),
        trust_domain=state.trust_domain or "",
        services=len(services),
        leaves=sum(root.live_leaves - unsigned[root.id] for root in state.roots),
        truncated=_is_truncated(state),
        csr_waits=bool(state.pending_key),
        revoking=is_unfinished(state),
        denied_services=tuple(sorted(state.denied)),
        roots=tuple(RootStatus.of(state, root, listed.get(root.id), now, unsigned[root.id]) for root in roots),
        rotation=None if found is None else RotationStatus.of(state, found, survey, leadership, now),
        indexes=Indexes(roots=state.roots_index, leaves=state.leaves_index),
        backups=BackupStatus.of(node),
        failing=len(survey.failing),
        at_risk=len(survey.at_risk),
        problems=Straggler.all_of(survey, state.acl, survey.problems(NAMED)),
    )


async def get_leaves(node: NodeView, call: Call) -> Reply:
    """List the services that have unexpired leaves, sorted by name."""
    check_ca(node, call)
    flags = call.options.flags
    search, root_id = flags.get("search", ""), flags.get("root", "")
    offset, limit = call.options.number("offset", 0), min(call.options.number("limit", 0) or PAGE, PAGE_MAX)
    last = _last_expiry(node, flags.get("expires-within", ""))
    await fresh_state(node, call)
    view = await _look(node)
    state, services, survey, census = view.state, view.services, view.survey, view.survey.census
    known = withdrawn_ids(state).union(root.id for root in state.roots)
    if root_id not in {"", _FORMER} and not any(each.startswith(root_id) for each in known):
        raise InvalidQuery(f'No root in the trust bundle begins with "{root_id[:64]}"')
    shown = {name: _shown(name, each.newest, census, root_id) for name, each in services.items() if search in name}
    matched = sorted((name, leaf) for name, leaf in shown.items() if leaf is not None and leaf.not_after <= last)
    failing = Counter(each.service for each in survey.failing if search in each.service)
    problems = survey.problems(PAGE, search)
    named = {(each.service, each.holder) for each in problems}
    denied = [each for each in survey.denied if search in each.service and (each.service, each.holder) not in named]
    page = (
        ServiceStatus.of(name, services[name].count, leaf, survey, failing[name])
        for name, leaf in matched[offset:][:limit]
    )
    document = LiveLeaves(
        total=len(services),
        matched=len(matched),
        truncated=_is_truncated(state),
        leaves=tuple(page),
        unknown=census.doubt(),
        failing=failing.total(),
        problems=Straggler.all_of(survey, state.acl, [*problems, *denied[:PAGE]]),
    )
    return json_reply(node, call, document)


def _shown(service: str, newest: LeafBatch, census: Census, root_id: str) -> LeafBatch | None:
    """Return the leaf that stands for a service; None if the service does not depend on the root that a request names."""
    old, in_use = census.old_leaves(service), census.old_leaves_in_use(service) or [newest]
    needed = old if root_id == _FORMER else [each for each in (*old, *in_use) if each.root_id.startswith(root_id)]
    # A program that only lacks the active root depends on a former one, but has no leaf under it.
    found = [each for each in in_use if each in needed] or in_use
    return min(found, key=lambda each: each.not_after) if needed else None


def _last_expiry(node: NodeView, given: str) -> float:
    if not given:
        return inf
    try:
        return node.clock.now().timestamp() + go_duration(given)
    except ValueError as exc:
        raise InvalidQuery(f'Invalid expires-within value "{given}"; use a duration such as 2h') from exc
