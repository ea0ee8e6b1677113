"""The part that all writes about access control share: limits, the wait of routine logins, and the answer.

A write is one command, and takes the way in ``authority.writes``. If another write changes the same thing first, apply
refuses the command and the leader decides again.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

import structlog

from caserver.common.environment import Clock
from caserver.errors import ACLDisabled, CommitUnknown, Conflict, NotInitialized
from caserver.server.acl.gate import Gate
from caserver.server.acl.permissions import Caller
from caserver.server.authority.access.gathering import Gathering, host_that_can_wait
from caserver.server.authority.access.limits import admitted
from caserver.server.authority.writes import Attempt, DecideAgain, Write
from caserver.server.operations.acl import ModeStored, PolicyWritten, RemovePolicy, TokenWritten, UpdatePolicy
from caserver.server.operations.ca import Removed
from caserver.server.operations.login import (
    AuthMethodWritten,
    BindingRuleWritten,
    CreateBindingRule,
    HostEnsured,
    HostWritten,
    PutAuthMethod,
    RemoveAuthMethod,
    RemoveBindingRule,
    UpdateBindingRule,
)
from caserver.server.operations.request import Answer, Request
from caserver.server.replication.log import Log
from caserver.server.state.stored.acl import ACLState, Policy
from caserver.server.state.stored.commands import ACLCommand
from caserver.server.state.stored.login import AuthMethod, BindingRule, Host
from caserver.server.state.stored.model import CAState, RequestRecord
from caserver.server.state.stored.results import Refused

_CONTENDED = "other requests changed the same token or policy several times; read it and try again"

_log = structlog.get_logger("caserver.authority.acl_writes")

# Returns the command that does what a request asks, or the answer if there is nothing to do.
Decide = Callable[[CAState, Caller, Any], ACLCommand | Answer]
# These writes take turns, because the leader checks their condition against a state that no pending write may change.
_Conditional = (
    UpdatePolicy
    | RemovePolicy
    | PutAuthMethod
    | RemoveAuthMethod
    | CreateBindingRule
    | UpdateBindingRule
    | RemoveBindingRule
)
# Finds what an answer shows by the ID in the record of its request.
_FINDERS: Mapping[type[Answer], Callable[[ACLState, str], object]] = {
    TokenWritten: lambda acl, found: acl.tokens.get(found),
    PolicyWritten: lambda acl, found: acl.policies.get(found),
    AuthMethodWritten: ACLState.auth_method,
    BindingRuleWritten: lambda acl, found: acl.binding_rules.get(found),
    HostWritten: ACLState.host,
    HostEnsured: ACLState.host,
}


class ACLWrites:
    """Decides and commits the writes of ``Tokens`` and ``Logins``."""

    def __init__(self, log: Log, *, gate: Gate, clock: Clock) -> None:
        self._log = log
        self._gate = gate
        self._gathering = Gathering(clock)
        self._turn = asyncio.Lock()
        self._pending = 0  # bytes that the commands on their way add to the state

    @property
    def now(self) -> int:
        """Epoch seconds, by the clock that ends tokens."""
        return int(self._gate.now())

    async def manage(self, decide: Decide, write: Write, request: Request[Any]) -> Answer:
        """Do a write that needs ACLs to be on."""
        return await self.write(decide, write, request, needs_acls=True)

    async def write(self, decide: Decide, write: Write, request: Request[Any], *, needs_acls: bool = False) -> Answer:
        """Decide and propose, until the command is applied or refused for good."""

        async def require_ready() -> None:
            if needs_acls and not self._gate.mode.enabled:
                raise ACLDisabled
            self.require_key()

        answer = await write.once(
            partial(self._commit, decide, write, request),
            repeated=partial(_answer_of, request),
            prepare=require_ready,
            turn=self._turn if isinstance(request, _Conditional) else None,
        )
        _log.info("ACL write", operation=type(request).__name__, source=write.caller.source, subject=_subject(answer))
        return answer

    def require_key(self) -> None:
        """Raise NotInitialized while the cluster has no key for the hashes of secrets."""
        if self._log.state.sealed_hmac_key is None:
            raise NotInitialized("the cluster is not initialized yet, so it stores no tokens; is Connect enabled?")

    async def _commit(self, decide: Decide, write: Write, request: Request[Any], attempt: Attempt) -> Answer:
        decision = decide(attempt.state, attempt.caller, request)
        if isinstance(decision, Answer):
            return decision
        host = host_that_can_wait(attempt.state.acl, decision)
        if earlier := self._gathering.login_of(host):
            await earlier.wait()
            raise DecideAgain(_CONTENDED)
        added = admitted(self._log.state.acl, decision, self._pending)
        self._pending += added
        try:
            async with self._gathering.commit(host):
                result = await attempt.submit(decision)
        except CommitUnknown:
            await self._log.barrier()
            if (answer := self._applied(write, request)) is None:
                raise
            return answer
        finally:
            self._pending -= added
        if (answer := self._applied(write, request)) is not None:
            return answer
        if isinstance(result, Refused):
            _log.debug("ACL write decided again", reason=result.reason, detail=result.detail)
        raise DecideAgain(_CONTENDED)

    def _applied(self, write: Write, request: Request[Any]) -> Answer | None:
        """Return the answer if the request has taken effect, by this attempt or by another one."""
        state = self._log.state
        record = write.record_in(state)
        return None if record is None else _answer_of(request, state, record)


def _answer_of(request: Request[Any], state: CAState, record: RequestRecord) -> Answer:
    """Answer to an already applied request, with the token or policy as it is now."""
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
        case HostEnsured(host=host):
            return host.id
        case ModeStored(mode=mode):
            return str(mode)
        case _:
            return ""
