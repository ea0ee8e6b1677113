"""The way from a root that a restore has lost to the restored one, which no cross-signed certificate connects.

Every client first trusts both roots and keeps its leaves. It replaces them when all clients have both roots, and drops the
lost root when all have new leaves. A withdrawal gets no such delay.
"""

from __future__ import annotations

from msgspec.structs import replace

from caserver.client.leaf import Identities, TrustBundle
from caserver.client.trust import Root, Shown, fingerprint
from caserver.pki.keys import encode_pem

STEP = 45.0  # seconds in which every client learns of a change, also one whose server hangs


def with_lost_roots(held: Identities, shown: Shown, now: float, began: float, window: float) -> tuple[Shown, float]:
    """Return the roots to trust, and when the handover ``began``; 0 if there is none."""
    if held.bundle is None or held.trust is None or shown.withdrawn is None or not held.trust.is_same_ca(shown):
        return shown, 0.0
    listed = TrustBundle(shown.trust_domain, tuple(each.der for each in shown.roots))
    lost = [each for each in held.bundle.roots if each not in listed.roots and fingerprint(each) in held.trust.roots]
    if not lost or any(fingerprint(each).startswith(shown.withdrawn) for each in lost):
        return shown, 0.0
    usable = replace(listed, roots=tuple(each for each in listed.roots if not held.trust.has_dropped(each)))
    if not began and any(leaf.not_after > now and not usable.accepts(leaf) for leaf in held.leaves.values()):
        began = now
    if now >= began + 2 * STEP + window:
        return shown, 0.0
    kept = (Root("", encode_pem("CERTIFICATE", each), None, "", active=False) for each in lost)
    return replace(shown, roots=(*shown.roots, *kept)), began
