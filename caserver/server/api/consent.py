"""The parameters by which an operator lets a change to ML-DSA go on in spite of its trial."""

from __future__ import annotations

from urllib.parse import unquote

from msgspec import UNSET, UnsetType

from caserver.server.api.call import Call, NodeView
from caserver.server.operations.post_quantum import Consent
from caserver.server.state.stored.level_numbers import MLDSA_LEVEL
from caserver.server.state.views.levels import require_level

PARAMETERS = REFUSAL, UNCHECKED = "allow-refusal", "allow-unchecked"


def consent_of(node: NodeView, call: Call) -> Consent | UnsetType:
    """Return the consent of a call, if it has one; Conflict if an older leader could not read it."""
    names = (unquote(each.strip()) for each in call.options.flags.get(REFUSAL, "").split(","))
    consent = Consent(tuple(filter(None, names)), call.options.flag(UNCHECKED))
    if consent == Consent():
        return UNSET
    require_level(node.log.state, node.log.leadership, MLDSA_LEVEL, "ML-DSA")
    return consent
