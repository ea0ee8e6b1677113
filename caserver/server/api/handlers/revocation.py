"""``/v1/connect/ca/revoke``: end the leaves of a stolen host, token or key."""

from __future__ import annotations

from datetime import datetime
from typing import Annotated, Literal

from msgspec import UNSET, Meta, UnsetType
from msgspec.structs import asdict, replace

from caserver.errors import Conflict, InvalidQuery
from caserver.pki.spiffe import check_service_name
from caserver.server.api.call import Call, NodeView, Reply, json_reply
from caserver.server.api.documents.ca import Codes, Count, Document, codes_of, instant
from caserver.server.api.documents.holders import (
    Blockers,
    Confirmed,
    CutOff,
    DueSeconds,
    Gone,
    HolderGroup,
    Moving,
    Straggler,
    Unable,
    UnablePartners,
    Unverified,
    Verified,
    Written,
)
from caserver.server.api.handlers.connect_ca import check_ca
from caserver.server.holders.evidence import unable_partners
from caserver.server.holders.reported import RevocationStep, takes_reports
from caserver.server.operations.ca import ReadRevocation, RevocationReport, Revoke
from caserver.server.operations.revocation import Details, Orders
from caserver.server.replication.levels import require_level
from caserver.server.state.stored.acl import ACLState
from caserver.server.state.stored.holders import SETTLE_MAX
from caserver.server.state.stored.level_numbers import MACHINES_LEVEL, PRESENCE_LEVEL
from caserver.server.state.stored.model import CAState, Stolen

_ABSENT = "It and the next members are absent if no root can go, and while a server of release 0.3.0 runs."
_FINISHES = (
    "Whether the leader takes the steps. It and the next members are absent while a server of release 0.4.0 runs."
)
_UNCHECKED = "Holders that are not behind and have files, but in whose programs no check has ruled out the old roots."
_KINDS: dict[str, Literal["host", "token", "service"]] = {"host": "host", "accessor-id": "token", "service": "service"}


class RevocationWait(Document, frozen=True):
    """A time that must pass before the next step."""

    cause: Annotated[str, Meta(description="A code.")]
    seconds: Annotated[int, Meta(description="That are left.")]
    text: str


class RevocationStatus(Document, frozen=True):
    """How far the latest revocation is, or the plan of one."""

    stolen: tuple[str, ...]
    root_ids: Annotated[
        tuple[str, ...],
        Meta(
            description="Roots that must still leave the bundle of the servers, or of a holder; none: it is finished."
        ),
    ]
    steps: Annotated[tuple[str, ...], Meta(description="Steps that this request took; in a plan, all that are left.")]
    warnings: tuple[str, ...]
    valid_until: Annotated[datetime | None, Meta(description="When stolen leaves expire that it cannot end.")]
    may_withdraw: Annotated[bool, Meta(description="Whether no holder is left that this request waits for.")]
    reissue_seconds: Annotated[int, Meta(description="Until all running holders have asked for new leaves.")]
    holders_behind: Count
    behind: Annotated[tuple[Straggler, ...], Meta(description="The first 100 of them.")]
    unknown: Annotated[str, Meta(description="Why further holders may be behind; empty if all are known.")]
    pod_seconds: Annotated[int, Meta(description="Until the pods that need these roots have new leaves by themselves.")]
    pod_advice: Annotated[tuple[str, ...], Meta(description="Lines with that time, and the workloads to restart.")]
    stolen_codes: Codes
    step_codes: Codes
    warning_codes: Codes
    pod_advice_codes: Codes
    step: Annotated[RevocationStep | UnsetType, Meta(description="The last one that is done. " + _ABSENT)] = UNSET
    confirmed: Confirmed | UnsetType = UNSET
    unchecked: Annotated[Count | UnsetType, Meta(description=_UNCHECKED)] = UNSET
    written: Written | UnsetType = UNSET
    unable: Unable | UnsetType = UNSET
    unable_partners: UnablePartners | UnsetType = UNSET
    moving: Moving | UnsetType = UNSET
    due_seconds: DueSeconds | UnsetType = UNSET
    undelivered: Annotated[tuple[str, ...] | UnsetType, Meta(description="Partners that need a new file.")] = UNSET
    finishes: Annotated[bool | UnsetType, Meta(description=_FINISHES)] = UNSET
    on_hold: bool | UnsetType = UNSET
    settle_seconds: Annotated[float | UnsetType | None, Meta(description="Null: the default.")] = UNSET
    fault: Annotated[str | UnsetType, Meta(description="Why the last step of the leader has failed.")] = UNSET
    waits: Annotated[tuple[RevocationWait, ...] | UnsetType, Meta(description="The longest first.")] = UNSET
    blockers: Blockers | UnsetType = UNSET
    skipped: HolderGroup | UnsetType = UNSET
    unverified: Unverified | UnsetType = UNSET
    cut_off: CutOff | UnsetType = UNSET
    verified: Verified | UnsetType = UNSET
    gone: Gone | UnsetType = UNSET
    is_repetition: Annotated[
        bool | UnsetType,
        Meta(description="The request only repeats an earlier one; it does not cover a further theft."),
    ] = UNSET

    @classmethod
    def of(cls, report: RevocationReport, state: CAState) -> RevocationStatus:
        """Build the document."""
        document = cls(
            stolen=report.stolen,
            root_ids=report.root_ids,
            steps=report.steps,
            warnings=report.warnings,
            valid_until=None if report.valid_until is None else instant(report.valid_until),
            may_withdraw=report.may_withdraw,
            reissue_seconds=report.reissue_left,
            holders_behind=report.holders_behind,
            behind=tuple(Straggler(*each) for each in report.behind),
            unknown=report.unknown,
            pod_seconds=report.pod_seconds,
            pod_advice=report.pod_advice,
            stolen_codes=codes_of(report.stolen),
            step_codes=codes_of(report.steps),
            warning_codes=codes_of(report.warnings),
            pod_advice_codes=codes_of(report.pod_advice),
        )
        if found := report.confirmations:
            members = asdict(found) | {"unable_partners": unable_partners(state, found.findings)}
            del members["findings"]
            document = replace(document, behind=Straggler.each_of(state.acl, found.findings), **members)
        return _with_details(document, report.details, state.acl) if report.details else document


def _with_details(document: RevocationStatus, details: Details, acl: ACLState) -> RevocationStatus:
    is_plan = not any(finding.is_behind for finding in details.skipped.named)
    return replace(
        document,
        behind=Straggler.each_of(acl, details.behind),
        finishes=details.finishes,
        on_hold=details.is_held,
        settle_seconds=details.settle,
        fault=details.fault,
        waits=tuple(RevocationWait(**asdict(wait)) for wait in details.waits),
        blockers=Blockers.with_doubts(details.blockers, acl, details.unknown, details.unsure),
        skipped=(HolderGroup.of_absent if is_plan else HolderGroup.of)(details.skipped, acl),
        unverified=HolderGroup.of(details.unverified, acl),
        cut_off=HolderGroup.of(details.cut_off, acl),
        verified=details.verified,
        gone=details.gone,
        is_repetition=details.is_repetition,
    )


async def revoke(node: NodeView, call: Call) -> Reply:
    """Begin or continue a revocation, which replaces the root. Revoking a host or token also needs ``acl:write``.

    Begin with ``?host=``, ``?accessor-id=``, ``?service=`` or ``?all``. Without them, the request continues the latest
    revocation. With ``?finish``, the leader takes all further steps; watch them at ``/v1/connect/ca/revocation``.
    Otherwise the request goes up to ``?step=``, and ``?delivered=`` for the last bundle needs a request without
    ``?step=``. A step waits until holders have followed the step before it. ``?force`` is never stored, so repeat it with
    ``?step=withdraw``. The revocation is finished when ``RootIDs`` is empty.
    With ``?accessor-id=``, ``?bar`` also refuses all JWTs of the subject that has got the token by a login.
    """
    check_ca(node, call)
    options = call.options
    options.only(
        *_KINDS,
        "all",
        "bar",
        "step",
        "force",
        "leave-root",
        "delivered",
        "plan",
        "finish",
        "hold",
        "settle",
        "skip-away",
        "blocked",
    )
    step = options.flags.get("step", RevocationStep.ROTATE)
    if step not in tuple(RevocationStep):
        raise InvalidQuery(f"Invalid step; use one of {', '.join(RevocationStep)}")
    request = Revoke(
        _with_bar(node, call, _stolen(call)),
        RevocationStep(step),
        force=options.flag("force"),
        leave_root=options.flag("leave-root"),
        dry_run=options.flag("plan"),
        delivered=_delivered(node, call),
        orders=_orders(node, call),
    )
    report = await node.leader.execute(call.writer(node, request), request)
    return json_reply(node, call, RevocationStatus.of(report, node.log.state))


async def get_revocation(node: NodeView, call: Call) -> Reply:
    """Return how far the latest revocation is, what it waits for, and which holders block it."""
    check_ca(node, call)
    report = await node.leader.execute(call.caller(node), ReadRevocation())
    return json_reply(node, call, RevocationStatus.of(report, node.log.state))


def _orders(node: NodeView, call: Call) -> Orders | UnsetType:
    options = call.options
    settle = options.seconds("settle") if "settle" in options.flags else None
    orders = Orders(options.flag("hold"), settle, options.flag("skip-away"), options.flag("blocked"))
    if orders.is_blocked:
        options.only("blocked")
    if settle is not None and not (options.flags["settle"] and 0 <= settle <= SETTLE_MAX):
        raise InvalidQuery(f'Invalid settle value "{options.flags["settle"][:64]}"; use a duration from 0s to 1h')
    if orders.hold and (options.flag("finish") or "step" in options.flags):
        raise InvalidQuery("?hold takes no step, so leave out ?finish and ?step")
    if orders.hold or orders.is_blocked or options.flag("finish"):
        require_level(node.log.state, node.log.leadership, PRESENCE_LEVEL, "a revocation that the leader finishes")
        return orders
    if orders != Orders():
        raise InvalidQuery("?settle and ?skip-away need ?finish")
    return UNSET


def _delivered(node: NodeView, call: Call) -> tuple[str, ...] | UnsetType:
    if "delivered" not in call.options.flags:
        return UNSET
    if not takes_reports(node.log.state, node.log.leadership):  # an older leader could not read the request
        raise Conflict("delivered needs release 0.4.0 on all servers; until then, a revocation waits for no file")
    return tuple(each.strip().lower() for each in call.options.flags["delivered"].split(","))


def _with_bar(node: NodeView, call: Call, stolen: Stolen | None) -> Stolen | None:
    if not call.options.flag("bar"):
        return stolen
    if stolen is None or stolen.kind != "token":
        raise InvalidQuery("?bar needs ?accessor-id=; the revocation of a host bars its machine anyway")
    require_level(node.log.state, node.log.leadership, MACHINES_LEVEL, "a bar")
    return replace(stolen, bars_login=True)


def _stolen(call: Call) -> Stolen | None:
    flags, is_all = call.options.flags, call.options.flag("all")
    named = [Stolen(kind, flags[name]) for name, kind in _KINDS.items() if name in flags]
    if len(named) + is_all > 1:
        raise InvalidQuery("Name only one of ?host=, ?accessor-id=, ?service= and ?all")
    if named and not named[0].id:  # perhaps an empty variable of a script
        raise InvalidQuery(f"The name of the {named[0].kind} is empty; nothing has changed")
    if "service" in flags:
        check_service_name(flags["service"])
    if call.options.flag("leave-root") and not is_all:
        raise InvalidQuery("?leave-root needs ?all")
    return Stolen("all") if is_all else next(iter(named), None)
