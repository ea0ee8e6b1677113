"""Writes everything about access control: the leader decides, and the log applies each request once.

A write is one command with the request ID of its caller, so that a retry finds the effect of the first attempt. If another
write changes the same thing first, apply refuses the command and the leader decides again.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

import structlog

from caserver.common.environment import Clock
from caserver.errors import ACLDisabled, CommitUnknown, Conflict, NotInitialized
from caserver.server.acl.gate import Gate
from caserver.server.acl.permissions import Caller
from caserver.server.authority.access.gathering import Gathering, host_that_can_wait
from caserver.server.authority.access.limits import admitted
from caserver.server.operations.acl import ModeStored, PolicyWritten, TokenWritten
from caserver.server.operations.ca import Removed
from caserver.server.operations.login import AuthMethodWritten, BindingRuleWritten, HostWritten
from caserver.server.operations.request import Answer, Request
from caserver.server.state.log import Log, submit
from caserver.server.state.stored.acl import ACLState, Policy
from caserver.server.state.stored.commands import ACLCommand
from caserver.server.state.stored.login import AuthMethod, BindingRule, Host
from caserver.server.state.stored.model import CAState
from caserver.server.state.stored.results import Applied, Reason

ROUNDS = 3  # decisions on one request while other writes change the same thing

_log = structlog.get_logger("caserver.authority.acl_writes")

# Returns the command that does what a request asks, or the answer if there is nothing to do.
Decide = Callable[[CAState, Caller, Any], ACLCommand | Removed]
# Finds what an answer shows by the ID in the record of its request.
_FINDERS: Mapping[type[Answer], Callable[[ACLState, str], object]] = {
    TokenWritten: lambda acl, found: acl.tokens.get(found),
    PolicyWritten: lambda acl, found: acl.policies.get(found),
    AuthMethodWritten: ACLState.auth_method,
    BindingRuleWritten: lambda acl, found: acl.binding_rules.get(found),
    HostWritten: ACLState.host,
}


class ACLWrites:
    """Decides and commits the writes of ``Tokens`` and ``Logins``."""

    def __init__(self, log: Log, *, gate: Gate, clock: Clock) -> None:
        self._log = log
        self._gate = gate
        self._gathering = Gathering(clock)
        self._pending = 0  # bytes that the commands on their way add to the state

    @property
    def now(self) -> int:
        """Epoch seconds, by the clock that ends tokens."""
        return int(self._gate.now())

    async def manage(self, decide: Decide, caller: Caller, request: Request[Any]) -> Answer:
        """Do a write that needs ACLs to be on."""
        if not self._gate.mode.enabled:
            raise ACLDisabled
        return await self.write(decide, caller, request)

    async def write(self, decide: Decide, caller: Caller, request: Request[Any]) -> Answer:
        """Decide and propose, until the command is applied or refused for good."""
        self.require_key()
        answer = await self._commit(decide, caller, request)
        _log.info("ACL write", operation=type(request).__name__, source=caller.source, subject=_subject(answer))
        return answer

    def require_key(self) -> None:
        """Raise NotInitialized while the cluster has no key for the hashes of secrets."""
        if self._log.state.sealed_hmac_key is None:
            raise NotInitialized("the cluster is not initialized yet, so it stores no tokens; is Connect enabled?")

    async def _commit(self, decide: Decide, caller: Caller, request: Request[Any]) -> Answer:
        for _ in range(ROUNDS):
            state = self._log.state
            if caller.request_id in state.requests:
                return _answer_of(state, caller, request)
            decision = decide(state, caller, request)
            if isinstance(decision, Removed):
                await self._log.barrier()  # without a commit, only this proves that the state is not stale
                decision = decide(self._log.state, caller, request)
            if isinstance(decision, Removed):
                return decision
            host = host_that_can_wait(state.acl, decision)
            if earlier := self._gathering.login_of(host):
                await earlier.wait()
                continue
            added = admitted(self._log.state.acl, decision, self._pending)
            self._pending += added
            try:
                async with self._gathering.commit(host):
                    result = await submit(self._log, decision)
            except CommitUnknown:
                await self._log.barrier()
                if caller.request_id not in self._log.state.requests:
                    raise
                return _answer_of(self._log.state, caller, request)
            finally:
                self._pending -= added
            if isinstance(result, Applied) or result.reason is Reason.DUPLICATE_REQUEST:
                return _answer_of(self._log.state, caller, request)
            _log.debug("ACL write decided again", reason=result.reason, detail=result.detail)
        raise Conflict("other requests changed the same token or policy several times; read it and try again")


def _answer_of(state: CAState, caller: Caller, request: Request[Any]) -> Answer:
    """Answer to an already applied request, with the token or policy as it is now."""
    record = state.requests[caller.request_id]
    kind: Any = request.operation.answer
    if kind is Removed:
        return Removed(record.index)
    if kind is ModeStored and state.acl.mode is not None:
        return ModeStored(state.acl.mode, record.index)
    found = _FINDERS[kind](state.acl, record.result)
    if found is None:
        raise Conflict("another request deleted the token or policy after this change")
    answer: Answer = kind(found)
    return answer


def _subject(answer: Answer) -> str:
    match answer:
        case TokenWritten(token=token):
            return token.accessor_id
        case PolicyWritten(policy=Policy(name=name)) | AuthMethodWritten(method=AuthMethod(name=name)):
            return name
        case BindingRuleWritten(rule=BindingRule(id=found)) | HostWritten(host=Host(id=found)):
            return found
        case ModeStored(mode=mode):
            return str(mode)
        case _:
            return ""
