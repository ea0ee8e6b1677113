"""``/v1/connect/ca/report``: a holder says what is in effect for its services."""

from __future__ import annotations

import asyncio
from functools import lru_cache

import msgspec

from caserver.errors import Conflict, InvalidRequest
from caserver.health.ready_codes import GRACE
from caserver.pki.effect_report import Obstacle, Report, ServiceReport, tag_of_id
from caserver.pki.post_quantum.trial import Verdict
from caserver.pki.spiffe import check_service_name
from caserver.remedies import run
from caserver.server.acl.permissions import SERVICE_WRITE
from caserver.server.api.call import Call, NodeView, Reply
from caserver.server.api.documents.ca import UNMARSHAL
from caserver.server.api.handlers.connect_ca import check_ca, report_header
from caserver.server.holders.identity import read_holder
from caserver.server.holders.reasons import Reason
from caserver.server.holders.reported import CURRENT_FOR, Note, NotedReport
from caserver.server.state.machine.removals import withdrawn_ids
from caserver.server.state.stored.model import CAState
from caserver.server.state.views.leaf_contents import settings_of

_KNOWN = {each.value: each.value for each in Obstacle} | {"": ""}
_VERDICTS = {each.value: each.value for each in Verdict}
_UNKNOWN_MAX = 3  # roots
_NAMES_PER_SERVICE = 10  # in the list of services count like the report on one service
_DECODER = msgspec.json.Decoder(Report)


async def put_report(node: NodeView, call: Call) -> Reply:
    """Tell the servers which roots and leaves your services use now, so that rotations can wait for them.

    A report counts for the services that its token allows, and for others if it says that they get no leaf. It may have up
    to 100 services, and a caller may report 200 services each second.
    """
    check_ca(node, call)
    if not (header := report_header(node, node.log.state)):
        raise Conflict("the servers take no reports yet").with_remedy(run("upgrade", to="see why"))
    # The loop reads the end of a connection one turn after its last request. ``note`` below must know of that end.
    await asyncio.sleep(0)
    report = _read(call)
    for name in (*(entry.service for entry in report.services), *(report.configured or ())):
        check_service_name(name)
    wanted = [SERVICE_WRITE.of(each.service) for each in report.services]
    allowed = await node.gate.covered(call.caller(node), wanted, operation="Report")
    node.receipts.admit_report(
        holder := call.holder(node), len(report.services) + len(report.configured or ()) // _NAMES_PER_SERVICE
    )
    state, now = node.log.state, int(node.gate.now())
    last_expiry = max([now + settings_of(state).leaf_ttl, *(root.leaf_not_after_max for root in state.roots)])
    known = _known_tags(state)
    keeps_secrets = read_holder(holder).keeps_secrets
    reports = [
        NotedReport(
            service=each.service,
            holder=holder,
            reporter=report.reporter,
            not_after=now + int(CURRENT_FOR) if _is_refused(each) else min(each.expires_at, last_expiry),
            roots=_bounded(each.roots, known),
            path=_bounded(each.path, known),
            confirmed=each.confirmed,
            obstacle=_KNOWN.get(each.obstacle, Reason.OTHER.value),
            due_at=_due_at(each, now),
            serves_bundle=each.serves_bundle,
            is_last=report.is_last,
            seen_at=now,
            at=0.0,
            is_transient=report.is_transient,
            unchecked=each.unchecked,
            run=report.run or "",
            trial=each.trial or "",
            verdict=_VERDICTS.get(each.verdict, ""),
            note=_note(report, each),
            secret=each.secret if keeps_secrets else None,
        )
        for each, is_allowed in zip(report.services, allowed, strict=True)
        if is_allowed or each.obstacle == Obstacle.NO_LEAF or read_holder(holder).host_id
    ]

    def note(is_sent: bool) -> None:  # noqa: FBT001 - a callback
        if is_sent:  # otherwise this server may have hung, and the holder has sent later reports to another one
            # A single run may share its state, and so its name, with an agent that has other services.
            if report.configured is not None and not report.is_last:
                node.receipts.presence.note_services(holder, report.reporter, report.run or "", report.configured)
            node.receipts.note_reports(reports)

    return Reply(headers=header, on_end=note)


def _due_at(entry: ServiceReport, now: int) -> int:
    """A failover of the provider fails some orders. That harms no service whose leaf is still valid."""
    if entry.obstacle == Obstacle.NO_LEAF:
        return min(now + int(GRACE), entry.expires_at)
    return now + entry.due_in


def _is_refused(entry: ServiceReport) -> bool:
    return not entry.expires_at and bool(entry.obstacle)


def _note(report: Report, entry: ServiceReport) -> str:
    facts = {
        Note.SHUTS_DOWN: report.is_last and report.shuts_down,
        Note.NO_LEAF: _is_refused(entry),
        Note.PORT_CLOSED: entry.port_closed,
        Note.OTHER_PROTOCOL: entry.other_protocol,
        Note.OTHER_CAS: entry.other_cas,
        Note.PODS_UNSEEN: entry.pods_unseen,
        Note.VERIFIED: entry.verified,
        Note.SELF_RELOAD: entry.self_reload,
    }
    return next((note for note, holds in facts.items() if holds), "")


def _known_tags(state: CAState) -> frozenset[str]:
    return _tags_of(frozenset(withdrawn_ids(state).union(root.id for root in state.roots)))


@lru_cache(maxsize=2)
def _tags_of(root_ids: frozenset[str]) -> frozenset[str]:
    return frozenset(map(tag_of_id, root_ids))


def _bounded(tags: tuple[str, ...], known: frozenset[str]) -> tuple[str, ...]:
    """Return the roots in a report, but only a few that this server does not know: a restore has lost them, or they are new."""
    if known.issuperset(tags):
        return tuple(dict.fromkeys(tags))
    others = [each for each in tags if each not in known][:_UNKNOWN_MAX]
    return tuple(dict.fromkeys(each for each in tags if each in known or each in others))


def _read(call: Call) -> Report:
    try:
        return _DECODER.decode(call.text)
    except (ValueError, RecursionError) as exc:
        raise InvalidRequest(f"{UNMARSHAL}{exc}; /openapi.json has the form of a report") from exc
