"""The parameter ``cas``, with which a write takes effect only if its object has not changed since it was read."""

from __future__ import annotations

import re

from msgspec import UNSET, UnsetType

from caserver.errors import InvalidQuery
from caserver.server.api.call import Call, NodeView
from caserver.server.replication.levels import require_level
from caserver.server.state.stored.level_numbers import CAS_LEVEL

_CAS = re.compile(r"[0-9]{1,19}")


def configuration_cas(call: Call) -> int | None:
    """Return the index that the CA configuration must still have. An empty value counts as none, as in Consul."""
    given = call.options.flags.get("cas", "")
    return _number(given, "the ModifyIndex of the configuration") if given else None


def cas_of(node: NodeView, call: Call, member: str = "ModifyIndex") -> int | UnsetType:
    """Return the version that any other object must still have; Conflict if an older leader could not check it."""
    if (given := call.options.flags.get("cas")) is None:
        return UNSET
    version = _number(given, f"the {member} of the object")
    require_level(node.log.state, node.log.leadership, CAS_LEVEL, "cas")
    return version


def _number(given: str, source: str) -> int:
    if _CAS.fullmatch(given) is None:
        raise InvalidQuery(f'Invalid cas value "{given}"; use {source} that was read')
    return int(given)
