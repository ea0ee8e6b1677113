"""The latest changes and refusals on this server, in memory: what ``/v1/operator/audit`` shows of the leader.

They are kept without an audit trail, too, until the server stops.
"""

from __future__ import annotations

import re
from collections import deque
from collections.abc import Callable, Mapping
from functools import cache, partial
from itertools import islice

from msgspec import UNSET
from msgspec.structs import replace

from caserver.common.environment import Clock, epoch_seconds
from caserver.server.acl.permissions import Caller, Permission
from caserver.server.acl.refusals import A_HOST, Refusal
from caserver.server.audit.summaries import Summary
from caserver.server.operations.cluster import AuditRead, ReadAudit, RecentEvent
from caserver.server.operations.table import Handlers
from caserver.server.state.stored.level_numbers import CODES_LEVEL

SUMMARIES_LEVEL = 4
KEPT = 100  # changes, and as many refusals: a flood of these must not displace the changes
SETTINGS_MAX = 3  # names of changed settings in an entry
_PREPARES = {"BeginChange"}  # a further change with the outcome follows
_WORD_END = re.compile(r"(?<=[a-z])(?=[A-Z])")
# Members of a change that its operation implies.
_IMPLIED = {"roots", "active_root", "signing_key", "tokens", "policies", "level"}


class RecentEvents:
    """The latest changes and refusals."""

    def __init__(
        self,
        clock: Clock,
        *,
        server: str,
        level: Callable[[], int] = lambda: 0,
        may: Callable[[Caller, Permission | None], bool] = lambda _, needs: needs is None,
    ) -> None:
        """``level`` returns the cluster level. A server of a former release cannot read an event with a summary.

        ``may`` says whether a caller has a permission. A summary is left out if it names something that the caller may not see.
        """
        self._clock, self._level, self._may = clock, level, may
        self._server = server
        self._changes = deque[tuple[RecentEvent, Summary | None]](maxlen=KEPT)
        self._refusals = deque[RecentEvent](maxlen=KEPT)
        self.handlers: Handlers = {ReadAudit: self._read}

    def add_change(self, who: Mapping[str, str], fields: Mapping[str, object], summary: Summary | None = None) -> None:
        """Add a change with the fields of its line in the audit trail; ``who`` is empty if the server made it."""
        operation = str(fields["operation"])
        changed = fields.get("changed")
        if operation in _PREPARES or _is_login(operation, fields, changed):
            return
        details = [str(name) for name in changed if name not in _IMPLIED] if isinstance(changed, Mapping) else []
        if len(details) > SETTINGS_MAX:
            details = [f"{len(details)} settings"]
        summary = _with_settings(summary, operation, details)
        if operation == "SetDenied":
            operation, details = "DenyService" if fields["denied"] else "AllowService", [str(fields["service"])]
        if operation == "TransferLeadership":
            details.append(f"to {fields['leader']}")
        details += [str(fields[name]) for name in ("peer", "peer_address") if fields.get(name)]
        if fields.get("outcome") == "unknown":
            details.append("outcome unknown")
        action = _words(operation) + (f": {', '.join(details)}" if details else "")
        event = self._event(who.get("accessor", ""), who.get("address", ""), action)
        if operation == "BeginRevocation":
            event = replace(event, kind="Revocation")
        self._changes.appendleft((event, summary))

    def add_refusal(self, refusal: Refusal, count: int) -> None:
        """Add a refusal that happened ``count`` times."""
        address = refusal.address.partition(" ")[2]
        action = _words(refusal.operation) + (f", {count} times" if count > 1 else "")
        event = self._event(refusal.accessor, address, action, needs=refusal.needs)
        if refusal.auth_method == A_HOST:
            event = replace(event, kind="HostLogin")
        elif refusal.auth_method is not None:
            event = replace(event, kind="JWTLogin", auth_method=refusal.auth_method)
        self._refusals.appendleft(event)

    def _event(self, accessor: str, address: str, action: str, *, needs: str = "") -> RecentEvent:
        return RecentEvent(epoch_seconds(self._clock), accessor, address, action, needs, kind="Other")

    async def _read(self, caller: Caller, request: ReadAudit) -> AuditRead:
        is_readable, may = self._level() >= SUMMARIES_LEVEL, cache(partial(self._may, caller))
        changes = (
            replace(event, summary=summary.text) if summary and is_readable and may(summary.needs) else event
            for event, summary in self._changes
        )
        events = sorted((*changes, *self._refusals), key=lambda each: -each.at)
        if self._level() < CODES_LEVEL:
            events = [replace(event, kind=UNSET, auth_method=UNSET) for event in events]
        return AuditRead(self._server, tuple(islice(events, request.limit)))


def _with_settings(summary: Summary | None, operation: str, settings: list[str]) -> Summary | None:
    if summary is not None and operation == "SetConfiguration" and settings:
        return Summary(f"{summary.text}: {', '.join(settings)}")
    return summary


def _is_login(operation: str, fields: Mapping[str, object], changed: object) -> bool:
    """Return whether a token came or went by a login or logout: services do that all the time."""
    is_of_host = operation == "MarkDeparture" or (operation == "SetHost" and "token" in fields)
    return is_of_host or (isinstance(changed, Mapping) and "login" in changed)


def _words(operation: str) -> str:
    """``ActivateRoot`` -> ``Activate root``; the method and path of a request stay."""
    return operation if " " in operation else _WORD_END.sub(" ", operation).capitalize()
