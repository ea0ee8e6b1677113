"""The consent of an operator to a change to ML-DSA: parameters that override its trial, and a connection that still waits."""

from __future__ import annotations

from contextlib import suppress
from urllib.parse import unquote

from msgspec import UNSET, UnsetType
from msgspec.structs import replace

from caserver.errors import Conflict, TrialEnded
from caserver.server.acl.permissions import Caller
from caserver.server.api.call import Call, NodeView
from caserver.server.operations.post_quantum import Consent
from caserver.server.operations.request import Answer, Request
from caserver.server.replication.levels import require_level
from caserver.server.state.stored.level_numbers import MLDSA_LEVEL

PARAMETERS = REFUSAL, UNCHECKED = "allow-refusal", "allow-unchecked"
_TRIALS_MAX = 2  # whose results a request can use; a new leader lacks the first result, and begins again


def consent_of(node: NodeView, call: Call) -> Consent | UnsetType:
    """Return the consent of a call, if it has one; Conflict if an older leader could not read it."""
    names = (unquote(each.strip()) for each in call.options.flags.get(REFUSAL, "").split(","))
    consent = Consent(tuple(filter(None, names)), call.options.flag(UNCHECKED))
    if consent == Consent():
        return UNSET
    require_level(node.log.state, node.log.leadership, MLDSA_LEVEL, "ML-DSA")
    return consent


async def while_awaited[AnswerT: Answer](
    node: NodeView, call: Call, caller: Caller, request: Request[AnswerT]
) -> AnswerT:
    """Execute a request that may need a trial.

    The leader cannot see that a client has gone. So this server asks again after the trial, unless the operator has
    pressed Ctrl-C meanwhile.
    """
    caller = replace(caller, request_id=caller.request_id or node.entropy.bytes(16).hex())
    for _ in range(_TRIALS_MAX):
        with suppress(TrialEnded):
            return await node.leader.execute(caller, request)
        if not call.has_client():
            raise Conflict("nothing was changed, because the client closed its connection during the trial")
    return await node.leader.execute(caller, request)
