"""The leaves whose holders the servers do not know, and why."""

from __future__ import annotations

from collections.abc import Collection

from msgspec import Struct, field

from caserver.server.holders.identity import UNKNOWN
from caserver.server.state.stored.model import LeafBatch

_NAMED_MAX = 3  # hosts in a reason


class Doubts(Struct):
    """Such leaves under some roots. ``unknown`` is by service."""

    unknown: dict[str, dict[str, LeafBatch]] = field(default_factory=dict)  # root ID -> a leaf of unknown holders
    unlisted: dict[str, str] = field(default_factory=dict)  # root ID -> why the ledger lacks leaves under it
    clones: dict[tuple[str, str], str] = field(
        default_factory=dict
    )  # service, root ID -> the host that makes it unknown

    def reasons(self, root_ids: Collection[str] = ()) -> list[str]:
        """Return why further holders may depend on these roots, by default on any; empty if all are known."""
        reasons = sorted({why for root_id, why in self.unlisted.items() if not root_ids or root_id in root_ids})
        unknown = ((service, root_id) for service, leaves in self.unknown.items() for root_id in leaves)
        causes = {self.clones.get(each, "") for each in unknown if not root_ids or each[1] in root_ids}
        if hosts := sorted(causes - {""}):
            reasons.append(
                f"the key of host {', '.join(hosts[:_NAMED_MAX])} was copied, as by a clone or a restore of the machine, "
                "and the copies have one address; give each machine a new join string, then delete that host, "
                "with the commands that `caserver doctor` prints"
            )
        if "" in causes:
            reasons.append(
                "some leaves have no record of their holders, and may belong to pods, or come from an earlier release; when all programs "
                f"have new leaves, end this doubt with `caserver holders dismiss '{UNKNOWN.text}'`"
            )
        return reasons
