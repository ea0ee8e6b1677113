"""Denies services new leaves, on the leader.

It does not wait for a change of the CA in progress. The denial holds as soon as its command is applied: ``Authority``
refuses requests for the service, ``Issuance`` drops leaves that are being signed, and every server deletes the keys in its
cache.
"""

from __future__ import annotations

from functools import partial

import structlog

from caserver.common.environment import Clock, epoch_seconds
from caserver.errors import Conflict, NotFound
from caserver.pki.spiffe import check_service_name
from caserver.server.authority.writes import Attempt, Write
from caserver.server.operations.ca import ChangeDenial, DenialChanged
from caserver.server.replication.log import Log
from caserver.server.state.stored.commands import SetDenied
from caserver.server.state.stored.model import CAState
from caserver.server.state.stored.results import Applied, Refused
from caserver.server.state.views.denial import remaining

_log = structlog.get_logger("caserver.authority.denials")


class Denials:
    """Adds and removes denied services."""

    def __init__(self, log: Log, *, clock: Clock) -> None:
        self._log = log
        self._clock = clock

    async def change(self, write: Write, request: ChangeDenial) -> DenialChanged:
        """Deny a service new leaves or allow them again; a retry has no second effect.

        NotFound if a service to allow is not denied.
        """
        check_service_name(request.service)
        return await write.once(
            partial(self._decide, request), repeated=lambda _, record: self._answer(request, record.index)
        )

    async def _decide(self, request: ChangeDenial, attempt: Attempt) -> DenialChanged:
        state, caller = attempt.state, attempt.caller
        if not request.denied and request.service not in state.denied:
            raise NotFound(f'the service "{request.service}" is not denied; {_denied(state)}')
        if request.dry_run:
            return self._answer(request, state.index)
        command = SetDenied(
            request_id=caller.request_id, at=epoch_seconds(self._clock), service=request.service, denied=request.denied
        )
        match await attempt.submit(command):
            case Applied(index=index):
                text = "service denied new leaves" if request.denied else "service allowed new leaves"
                _log.warning(text, service=request.service, source=caller.source, index=index)
                return self._answer(request, index)
            case Refused(record=record) if record is not None:
                return self._answer(request, record.index)
            case Refused(reason=reason):
                raise Conflict(f"the service was not changed: {reason}")

    def _answer(self, request: ChangeDenial, index: int) -> DenialChanged:
        left = remaining(self._log.state.ledger, request.service, epoch_seconds(self._clock))
        return DenialChanged(index, left.leaves, left.last_expires_at)


def _denied(state: CAState) -> str:
    return f"denied are: {', '.join(sorted(state.denied))}" if state.denied else "no service is"
