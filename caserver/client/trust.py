"""Names that release 0.2.0 offered for a client's trust in its CA. ``model`` has the rules."""

from __future__ import annotations

from msgspec.structs import replace

from caserver.client.model import roots
from caserver.client.model.answer import DEV, Root, RootsAnswer, fingerprint
from caserver.client.model.clocks import Now
from caserver.client.model.roots import REMOVED_MAX
from caserver.client.model.stored import from_trust, to_trust
from caserver.client.model.trust import Handover, Trust

__all__ = ["DEV", "REMOVED_MAX", "Handover", "Root", "Shown", "Trust", "fingerprint", "followed"]

Shown = RootsAnswer


def followed(trust: Trust | None, shown: RootsAnswer, wanted: str = "") -> Trust:
    """Return the trust in the listed roots; ClientError if they must not be used. ``wanted`` is the user's trust domain."""
    now = Now(shown.time, shown.time)
    before = roots.ca_of(shown, from_trust(trust, None, now) if trust else None, wanted)
    ca = roots.followed(before, shown, now, is_late=False)
    records = {name: each for name, each in ca.records.items() if not isinstance(each, roots.Lost)}
    return to_trust(replace(ca, records=records), 0.0)
