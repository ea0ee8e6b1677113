"""Names that release 0.2.0 offered for roots that a restore has lost. ``model`` has the rules."""

from __future__ import annotations

from msgspec.structs import replace

from caserver.client.leaf import Identities, TrustBundle
from caserver.client.model.answer import RootsAnswer
from caserver.client.model.clocks import Now
from caserver.client.model.roots import LATE_STEP, STEP, followed, handed_over
from caserver.client.model.stored import from_trust, to_trust
from caserver.client.model.trust import Trust

__all__ = ["LATE_STEP", "STEP", "with_lost_roots"]


def with_lost_roots(
    held: Identities, shown: RootsAnswer, trust: Trust, *, window: float, is_late: bool
) -> tuple[TrustBundle, Trust]:
    """Return the trust bundle for services, and ``trust`` with the lost roots in it.

    ``is_late`` means that the client did not run during the restore.
    """
    usable = TrustBundle(shown.trust_domain, tuple(each.der for each in shown.roots if each.name in trust.roots))
    if held.bundle is None or held.trust is None or not held.trust.is_same_ca(shown):
        return usable, trust
    now = Now(shown.time, shown.time)
    ca = followed(from_trust(held.trust, held.bundle, now), replace(shown, window=window), now, is_late=is_late)
    is_needed = any(each.not_after > shown.time and not usable.accepts(each) for each in held.leaves.values())
    ca = handed_over(ca, now, is_needed=is_needed)
    return (ca.bundle, to_trust(ca, 0.0)) if ca.lost else (usable, trust)
