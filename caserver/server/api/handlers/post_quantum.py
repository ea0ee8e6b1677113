"""``/v1/connect/ca/trial``: the chains that show whether a program would accept ML-DSA."""

from __future__ import annotations

from caserver.pki.post_quantum.trial import TrialAnswer
from caserver.server.api.call import Call, NodeView, Reply, json_reply
from caserver.server.api.handlers.connect_ca import check_ca
from caserver.server.operations.post_quantum import MakeTrial, ReadTrial


async def get_trial(node: NodeView, call: Call) -> Reply:
    """Return the chains of the trial that ``X-Caserver-Trial`` announces. Their leaves have expired, so they admit nobody."""
    check_ca(node, call)
    return json_reply(node, call, TrialAnswer((await node.leader.execute(call.caller(node), ReadTrial())).trial))


async def make_trial(node: NodeView, call: Call) -> Reply:
    """Make expired ML-DSA chains, with which ``caserver doctor -tls`` tries a program. Nothing changes."""
    check_ca(node, call)
    call.options.only("root", "leaf")
    request = MakeTrial(call.options.flags.get("root", ""), call.options.flags.get("leaf", ""))
    return json_reply(node, call, TrialAnswer((await node.leader.execute(call.caller(node), request)).trial))
