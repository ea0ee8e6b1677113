"""Handlers of ``/v1/snapshot``: save the whole state as a file, and restore it."""

from __future__ import annotations

from caserver.errors import InvalidQuery
from caserver.server.api.call import Call, NodeView, Reply, json_reply
from caserver.server.api.consent import UNCHECKED
from caserver.server.api.documents.ca import Codes, Document, codes_of
from caserver.server.api.freshness import confirm, fresh_state, metadata, reached
from caserver.server.state.views import restore_report
from caserver.server.state.views.restore_items import Kind
from caserver.server.state.views.restore_report import Effect

SNAPSHOT_TYPE = "application/x-gzip"


class RestoreChange(Document, frozen=True):
    """Effect of a restore on one object."""

    kind: Kind
    id: str
    description: str
    effect: Effect


class RestoreReport(Document, frozen=True):
    """Effects of a restore."""

    changes: tuple[RestoreChange, ...]
    warnings: tuple[str, ...]
    warning_codes: Codes

    @classmethod
    def of(cls, report: restore_report.RestoreReport) -> RestoreReport:
        """Build the document."""
        changes = tuple(map(RestoreChange.from_attributes, report.changes))
        return cls(changes, report.warnings, codes_of(report.warnings))


async def get_snapshot(node: NodeView, call: Call) -> Reply:
    """Download a backup (a snapshot) of all data of the cluster."""
    call.check_datacenter(node)
    state = await fresh_state(node, call)
    headers = metadata(node, state.index, stale=call.options.stale)
    return Reply(headers=headers, content_type=SNAPSHOT_TYPE, pieces=await node.backups.save(state))


async def admit_snapshot(node: NodeView, call: Call) -> None:
    """Refuse a restore that cannot begin now, before its body is read."""
    call.check_datacenter(node)
    await node.backups.admit(call.caller(node))


async def put_snapshot(node: NodeView, call: Call) -> Reply:
    """Restore the backup in the body on all servers.

    The answer comes when this server has the restored state.
    """
    if call.options.flags.keys() & {"plan", "dry-run"}:
        raise InvalidQuery("nothing was restored: for a dry run, use PUT /v1/snapshot/plan")
    wants_report = call.options.flag("report")
    await confirm(node)
    token = node.gate.token(call.caller(node))  # now, because the restore can remove the token
    index, report = await node.backups.restore(
        call.caller(node), call.body, allow_unchecked=call.options.flag(UNCHECKED)
    )
    await reached(node, index)
    return json_reply(node, call, RestoreReport.of(report.for_caller(token))) if wants_report else Reply()


async def plan_snapshot(node: NodeView, call: Call) -> Reply:
    """Say what a restore of the backup in the body would do, without changing anything.

    It has a path of its own, because an earlier release would ignore an option and restore.
    """
    await confirm(node)
    report = await node.backups.plan(call.body)
    return json_reply(node, call, RestoreReport.of(report.for_caller(node.gate.token(call.caller(node)))))
