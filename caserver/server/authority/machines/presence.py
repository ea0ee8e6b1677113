"""Machines that shut down, and the beginning and end of bars; on the leader."""

from __future__ import annotations

from functools import partial

from caserver.errors import Conflict, InvalidRequest, NotFound, PermissionDenied
from caserver.remedies import run
from caserver.server.acl.gate import DENIED, Gate
from caserver.server.acl.machines.principals import named_principal
from caserver.server.acl.permissions import Caller
from caserver.server.authority.access.acl_writes import ACLWrites
from caserver.server.authority.access.limits import require_room_for_bar
from caserver.server.authority.clock_guard import ClockGuard
from caserver.server.authority.writes import WriteHandlers
from caserver.server.operations.login import BeginBar, Depart, EndBar
from caserver.server.state.machine.host_ends import kept_for
from caserver.server.state.machine.removals import bars_of, name_bars_of
from caserver.server.state.stored.commands import ACLCommand
from caserver.server.state.stored.login import HOST_METHOD
from caserver.server.state.stored.machine_commands import AddBar, MarkDeparture, Readmit
from caserver.server.state.stored.model import CAState
from caserver.server.state.stored.name_bar import SetNameBar
from caserver.server.state.views.contacts import is_shared


class Presence:
    """Handles departures, bars and readmissions."""

    def __init__(self, *, gate: Gate, writes: ACLWrites, guard: ClockGuard) -> None:
        self._gate = gate
        self._writes = writes
        self._guard = guard
        self.write_handlers: WriteHandlers = {
            Depart: partial(writes.manage, self._depart),
            BeginBar: partial(writes.manage, self._bar),
            EndBar: partial(writes.manage, self._readmit),
        }

    def _depart(self, state: CAState, caller: Caller, _request: Depart) -> ACLCommand:
        """Keep the host until its leaves and JWTs have expired.

        If it ended at once, a thief could vanish from the list of hosts before the revocation. And a copied JWT could take
        the place of a machine that only restarts.
        """
        token = self._gate.own_token(caller)
        host = state.acl.host(token.subject) if token.auth_method == HOST_METHOD else None
        if host is None:
            raise PermissionDenied(DENIED)
        if not host.principal:
            raise InvalidRequest(
                "only a host that has joined with a JWT can leave, because no other host could join again"
            )
        if is_shared(host):
            raise Conflict("several machines use the key of this host, so it stays a holder: another one may still run")
        now = self._writes.now
        return MarkDeparture(caller.request_id, now, host.id, now + kept_for(state))

    def _bar(self, state: CAState, caller: Caller, request: BeginBar) -> ACLCommand:
        if (method := state.acl.auth_method(request.auth_method)) is None:
            raise NotFound("there is no auth method with this name; `caserver auth-methods` lists them")
        principal = named_principal(method.config, request.value)
        if host := state.acl.host_of(principal):
            remedy = run("revoke", f"-host={host.name or host.id}").given("if it was stolen")
            raise Conflict("this machine is a host, so nothing was barred").with_remedy(remedy)
        require_room_for_bar(state, "first readmit machines that no longer exist")
        return AddBar(caller.request_id, self._writes.now, principal)

    def _readmit(self, state: CAState, caller: Caller, request: EndBar) -> ACLCommand:
        if bar := next((bar for bar in name_bars_of(state).values() if bar.id == request.bar_id), None):
            return SetNameBar(caller.request_id, self._writes.now, bar.name, is_barred=False)
        principal = next((each for each in bars_of(state) if each.id == request.bar_id), None)
        if principal is None:
            raise NotFound("no barred machine or subject has this ID; `caserver barred` lists them")
        self._guard.require()  # the time decides which JWTs stay refused
        return Readmit(caller.request_id, self._writes.now, principal)
