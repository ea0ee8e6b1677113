"""Access control for requests that a server answers itself, by its own copy of tokens and policies.

The copy of a follower may be outdated. Before it refuses a token, it catches up with the leader, because the token may be
new. Without a leader, ``acl.down_policy`` decides: use the copy, or refuse all permissions but ``agent:read``.
"""

from __future__ import annotations

import contextlib
from collections.abc import Sequence

from caserver.common.awaiting import within
from caserver.common.environment import Clock
from caserver.common.text.fields import Secret
from caserver.errors import CaserverError, ErrorCode, PermissionDenied
from caserver.server.acl.gate import DENIED, Gate, recorded
from caserver.server.acl.permissions import AGENT_READ, SERVICE_WRITE, Caller, Permission
from caserver.server.acl.refusals import Refusal
from caserver.server.node.to_leader import LeaderClient
from caserver.server.operations.cluster import ReadIndex
from caserver.server.replication.log import Log, passed
from caserver.server.replication.selectors import applied_index
from caserver.server.state.stored.acl import ACLMode, Token
from caserver.server.state.stored.login import HOST_METHOD
from caserver.server.state.stored.model import CAState

CATCH_UP = 2.0  # seconds that a refused caller waits at most for the copy to catch up
_NO_HOST = "this token belongs to a joined host; use one from `caserver tokens create`, or from a login"


class NodeGate:
    """Access control of one server."""

    def __init__(self, gate: Gate, log: Log, leader: LeaderClient, *, clock: Clock, down_deny: bool = False) -> None:
        """``down_deny`` refuses every permission while no leader is known; it may be changed at any time."""
        self._gate = gate
        self._log = log
        self._leader = leader
        self._clock = clock
        self.down_deny = down_deny

    def origin(self, state: CAState) -> str:
        """Return ``Gate.origin``."""
        return self._gate.origin(state)

    @property
    def mode(self) -> ACLMode:
        """ACL mode in force."""
        return self._gate.mode

    def is_valid(self, token: Secret | None) -> bool | None:
        """Return ``Gate.is_valid``."""
        return self._gate.is_valid(token)

    def now(self) -> float:
        """Return ``Gate.now``."""
        return self._gate.now()

    def names(self, caller: Caller) -> tuple[str, str]:
        """Return ``Gate.account`` and ``Gate.accessor``."""
        return self._gate.account(caller), self._gate.accessor(caller)

    def record(self, caller: Caller, *, operation: str, needs: str, reason: str) -> None:
        """Record a refusal that no permission has caused."""
        self._gate.record(Refusal(self._gate.accessor(caller), caller.source, operation, needs, reason))

    def would_refuse(self, caller: Caller, permission: Permission) -> bool:
        """Whether the copy refuses the caller now, without catching up."""
        return self._gate.refusal(caller, permission) is not None

    def allows(self, caller: Caller, permission: Permission) -> bool:
        """Whether ``require`` accepts the caller at once."""
        try:
            return self._refusal_now(caller, permission) is None
        except CaserverError:  # the token cannot be checked
            return False

    async def require(self, caller: Caller, permission: Permission | None, *, operation: str) -> None:
        """Raise and record PermissionDenied unless the caller has the permission."""
        refusal = await self._refusal(caller, permission)
        if refusal is not None:
            raise recorded(self._gate, refusal, caller, permission, operation=operation)

    def refuse_host(self, caller: Caller, *, operation: str) -> None:
        """Raise and record PermissionDenied for the token of a joined host. Call it after ``require``, which catches up."""
        token = self._gate.token(caller) if self.mode.enabled else None
        if token is not None and token.auth_method == HOST_METHOD:
            refusal = PermissionDenied(f"{DENIED}: {_NO_HOST}")
            raise recorded(self._gate, refusal, caller, SERVICE_WRITE, operation=operation)

    async def covered(self, caller: Caller, permissions: Sequence[Permission], *, operation: str) -> list[bool]:
        """Return which of the permissions the caller has; PermissionDenied for an invalid token."""
        for permission in permissions:
            refusal = await self._refusal(caller, permission)
            if refusal is None:
                continue
            if refusal.code is ErrorCode.UNKNOWN_TOKEN:
                raise recorded(self._gate, refusal, caller, permission, operation=operation)
            break  # the copy has caught up
        return [self._refusal_now(caller, permission) is None for permission in permissions]

    async def _refusal(self, caller: Caller, permission: Permission | None) -> PermissionDenied | None:
        refusal = self._refusal_now(caller, permission)
        if refusal is None or caller.token is None or self._log.leadership.is_leader or self.is_shut:
            return refusal
        with contextlib.suppress(TimeoutError, CaserverError):
            await within(self._clock, CATCH_UP, self._catch_up())
        return self._refusal_now(caller, permission)

    @property
    def is_shut(self) -> bool:
        """Whether this server refuses everybody because it knows no leader."""
        return self.down_deny and self.mode.enabled and self._log.leadership.leader is None

    def _refusal_now(self, caller: Caller, permission: Permission | None) -> PermissionDenied | None:
        # The metrics stay readable: they report the missing leader.
        if permission is not None and self.is_shut and permission.of("") != AGENT_READ:
            return PermissionDenied(f"{DENIED}: this server knows no leader, and its acl.down_policy is deny")
        return self._gate.refusal(caller, permission)

    def token(self, caller: Caller) -> Token | None:
        """Return the caller's token, or the anonymous one; None if the token is unknown or has expired."""
        return self._gate.token(caller)

    async def _catch_up(self) -> None:
        answer = await self._leader.execute(Caller(), ReadIndex())
        await passed(self._log, applied_index, answer.index - 1)
