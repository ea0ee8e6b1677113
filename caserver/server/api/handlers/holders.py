"""``/v1/connect/ca/holders``: what the holders have in effect, on any day.

Any server answers from its own state, and from the receipts and reports of all servers that answer it.
"""

from __future__ import annotations

from datetime import datetime
from math import ceil
from operator import attrgetter
from typing import Annotated

from msgspec import Meta
from msgspec.structs import replace

from caserver.errors import InvalidQuery
from caserver.server.api.call import Call, NodeView, Reply, json_reply
from caserver.server.api.documents.ca import Count, Document
from caserver.server.api.documents.holders import (
    AtRisk,
    Blockers,
    Confirmed,
    CutOff,
    DueSeconds,
    Failing,
    Gone,
    HolderGroup,
    Moving,
    StateCounts,
    Straggler,
    Unable,
    UnablePartners,
    Unverified,
    Verified,
    Written,
    end_of_grace,
    keeps_working,
)
from caserver.server.api.freshness import fresh_state, reached
from caserver.server.api.handlers.ca_status import Doubt
from caserver.server.api.handlers.connect_ca import check_ca
from caserver.server.authority.rotation.revocation_time import RevocationTime, revocation_time
from caserver.server.holders.evidence import add_partners, unable_partners
from caserver.server.holders.findings import NAMED_MAX, Group
from caserver.server.holders.identity import short_id
from caserver.server.holders.presence import Presence
from caserver.server.holders.reported import Goal
from caserver.server.node.survey import Survey
from caserver.server.operations.revocation import DismissHolders
from caserver.server.state.machine.federation_apply import partners_of


class RevocationWaits(Document, frozen=True):
    """What the revocation of a host would wait for now, apart from the time in which programs load their files."""

    leaves: Annotated[Count, Meta(description="That it replaces.")]
    reissue_seconds: Annotated[int, Meta(description="In which it replaces them.")]
    first_step_seconds: Annotated[int, Meta(description="Until it may shorten the chains.")]
    waits_for: Annotated[str, Meta(description="Why the first step is longer than the reissue.")]
    is_confirmed: Annotated[
        bool, Meta(description="Whether programs confirm each step, so that none waits for reloads.")
    ]
    partner_seconds: Annotated[int, Meta(description="Until partners have confirmed the withdrawal.")]
    file_partners: Annotated[tuple[str, ...], Meta(description="Trust domains that need a new file.")]
    better_limit: Annotated[int, Meta(description="A CSRMaxPerSecond that shortens a slow reissue; otherwise 0.")]
    secret_seconds: Annotated[int, Meta(description="That each step usually needs for Secrets, at most; or 0.")]

    @classmethod
    def of(cls, found: RevocationTime) -> RevocationWaits:
        """Build the document."""
        return cls(
            leaves=found.leaves,
            reissue_seconds=found.window,
            first_step_seconds=found.first_step,
            waits_for=found.waits_for,
            is_confirmed=found.is_confirmed,
            partner_seconds=found.partners,
            file_partners=found.file_partners,
            better_limit=found.better_limit,
            secret_seconds=found.secret_delay,
        )


class Holders(Document, frozen=True):
    """The holders, by whether they have the active root and a leaf under it in effect, and no withdrawn root."""

    confirmed: Confirmed
    written: Written
    unable: Unable
    unable_partners: UnablePartners
    holders_behind: Count
    moving: Moving
    failing: Failing
    at_risk: AtRisk
    holders: Annotated[
        tuple[Straggler, ...],
        Meta(description=f"The first {NAMED_MAX} that fail, that are at risk, and that are behind."),
    ]
    unattended: Annotated[tuple[str, ...], Meta(description="Always empty: such holders count as behind.")]
    unknown: Doubt
    reissue_seconds: Annotated[int, Meta(description="Until all running holders have asked for new leaves.")]
    due_seconds: DueSeconds
    revocation: Annotated[RevocationWaits | None, Meta(description="Null if a revocation would keep the active root.")]
    blockers: Annotated[Blockers, Meta(description="Of a revocation that would begin now.")]
    away: HolderGroup
    unverified: Unverified
    cut_off: CutOff
    verified: Verified
    gone: Gone
    awaited: Annotated[
        Count,
        Meta(description="Holders that are behind, without absent ones that are cut off."),
    ]
    awaited_away: Annotated[Count, Meta(description="Those of them that skip-away gets past.")]
    pending_until: Annotated[
        datetime | None, Meta(description="The earliest PendingUntil of all that fail; null if one has none.")
    ]
    states: StateCounts
    lost_hosts: Annotated[
        Count, Meta(description="Agents that call as hosts which a restore has lost. No list has them.")
    ]
    checked: Annotated[
        HolderGroup, Meta(description="The current holders in whose programs a check has seen the roots.")
    ]
    keep_working: Annotated[
        HolderGroup,
        Meta(description="Those of AwaitedAway that were fetched once, and work with the new leaves."),
    ]


async def get_holders(node: NodeView, call: Call) -> Reply:
    """Count the holders that use the current roots, and list the other holders with the reason.

    Callers with the same name are one holder, which is as far as its slowest process that reports. The names are:

    * ``host NAME`` for a host that joined, or ``host DESCRIPTION (ID)``. With a copied key, ``at ADDRESS`` follows.
    * ``login METHOD/SUBJECT at ADDRESS`` for a token from a login, and ``token ACCESSOR at ADDRESS`` for another token.
    * ``address ADDRESS`` for a caller without a token.
    * ``on NAME`` in place of ``at ADDRESS`` for a caller with ``?holder=NAME``.
    * ``pod NAMESPACE/NAME of WORKLOAD`` for a pod of a signer.
    * ``secret NAMESPACE/NAME`` for a Secret of a signer; of several Secrets with one service, the slowest one.
    """
    check_ca(node, call)
    await fresh_state(node, call)
    return json_reply(node, call, holders_of(node, await node.surveyor.current(exact=True)))


def holders_of(node: NodeView, found: Survey) -> Holders:
    """Build the document."""
    state, evidence, timing = node.log.state, found.evidence, found.timing
    waits = revocation_time(state, found.census, evidence, found.reissued, timing.now)
    evidence = replace(evidence)  # the surveyor keeps its own
    files = [each.trust_domain for each in partners_of(state)]  # only a revocation asks whether they were delivered
    add_partners(evidence, state, Goal.of_rotation(state), timing, files)
    behind = evidence.behind
    working = [finding for finding in behind if finding.is_skippable and keeps_working(found, finding)]
    awaited = [finding for finding in behind if not finding.is_cut_off or finding.presence == Presence.CONNECTED]
    return Holders(
        confirmed=evidence.confirmed,
        written=evidence.written,
        unable=evidence.unable,
        unable_partners=unable_partners(state, evidence.findings),
        holders_behind=len(behind),
        moving=evidence.moving,
        failing=len(found.failing),
        at_risk=len(found.at_risk),
        holders=Straggler.all_of(
            found, state.acl, dict.fromkeys([*found.problems(NAMED_MAX), *evidence.findings[:NAMED_MAX]])
        ),
        unattended=(),
        unknown=found.census.doubt(),
        reissue_seconds=ceil(max(0.0, timing.window - timing.waited)) if evidence.moving else 0,
        due_seconds=evidence.due_seconds(timing.now),
        revocation=RevocationWaits.of(waits) if waits else None,
        blockers=Blockers.with_doubts(
            Group.of(evidence.blockers), state.acl, found.census.next_doubt(), evidence.unsure
        ),
        away=HolderGroup.of_absent(Group.of(evidence.away), state.acl),
        unverified=HolderGroup.of_unverified(evidence, state, timing.now),
        cut_off=HolderGroup.of(Group.of(evidence.cut_off), state.acl),
        verified=evidence.verified,
        gone=len(found.census.gone),
        awaited=len(awaited),
        awaited_away=sum(finding.is_skippable for finding in awaited),
        pending_until=end_of_grace((each, found.risks.get(each)) for each in found.failing),
        states=StateCounts.of(evidence),
        lost_hosts=len(found.census.lost_hosts),
        checked=HolderGroup.of(Group.of(sorted(evidence.checked, key=attrgetter("service", "holder"))), state.acl),
        keep_working=HolderGroup.of(Group.of(working), state.acl),
    )


async def dismiss(node: NodeView, call: Call) -> Reply:
    """Declare a holder gone for good, so that no change waits for it and no signal names it.

    ``?name=`` takes its ID, its name, or a part that only this holder has: a service, an account or an address.
    The name or ID of a Secret counts only after its signer has stopped keeping it. With ``signer of`` before it, it means
    the signer with all its Secrets.
    This concerns only its processes that are not connected, and lasts until they call again. Its leaves stay valid. The
    answer lists the holders that this request has dismissed.
    """
    check_ca(node, call)
    options = call.options
    options.only("name", "vanished", "plan")
    name = options.flags.get("name")
    if name == "" or (name is None) != options.flag("vanished"):
        raise InvalidQuery("Give either the name of a holder with ?name=, or ?vanished; nothing has changed")
    request = DismissHolders(name and _name_for_id(await node.surveyor.current(), name), dry_run=options.flag("plan"))
    answer = await node.leader.execute(call.writer(node, request), request)
    await reached(node, answer.index)
    return json_reply(node, call, HolderGroup.of(answer.holders, node.log.state.acl))


def _name_for_id(survey: Survey, given: str) -> str:
    """Return the name of the holder with this short ID, because a leader of release 0.5.0 knows no such IDs.

    The ID of a Secret stays: that leader would dismiss all Secrets of its signer.
    """
    evidence = survey.evidence
    listed = (each for each in (*evidence.away, *evidence.findings, *evidence.unverified) if not each.is_secret)
    names = {each.host_id or each.holder for each in listed if short_id(each.holder, each.host_id) == given}
    return names.pop() if len(names) == 1 else given
