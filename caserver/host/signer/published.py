"""The signer's memory of its CA, which it keeps in the ClusterTrustBundle beside the roots. Pure functions.

It follows the rules of the workload agent in ``client.model.roots``. All times are those of Kubernetes: all signers
share that clock, and no server with a wrong one ends a wait.

Pods should select the bundle by ``signerName``. By ``name``, the kubelet serves old roots for up to five minutes.
"""

from __future__ import annotations

from collections.abc import Mapping

import msgspec
from cryptography.hazmat.primitives.serialization import Encoding
from msgspec import Struct

from caserver.client.leaf import Leaf, TrustBundle
from caserver.client.model.answer import RootsAnswer, fingerprint
from caserver.client.model.clocks import Now
from caserver.client.model.roots import ca_of, followed, handed_over
from caserver.client.model.stored import from_trust, to_trust
from caserver.client.model.trust import Trust
from caserver.common.pod_times import PROJECTION
from caserver.errors import CaserverError
from caserver.host.signer.objects import Bundle
from caserver.pki.certificates import read_all

ANNOTATION = "caserver.internal/memory"


class Memory(Struct, frozen=True):
    """The content of the annotation. Every later release must read it."""

    trust: Trust
    added: Mapping[str, float] = {}  # fingerprint -> when the root was published; only while pods may lack it

    def arriving(self, time: float) -> dict[str, float]:
        """Return ``added`` at a time, which may be a little behind that of the signer that has added a root."""
        return {name: at for name, at in self.added.items() if abs(time - at) < PROJECTION}


class Published(Struct, frozen=True):
    """Roots with their memory."""

    memory: Memory
    bundle: TrustBundle

    def is_older(self, other: Published) -> bool:
        """Return whether it only lacks withdrawals that the other one has."""
        return lacks_withdrawals(self.memory.trust, other.memory.trust)

    def waits_for(self, leaf: Leaf, time: float) -> float | None:
        """Return the seconds until running pods accept a leaf; None if it leads to no published root."""
        arriving = {name: at + PROJECTION - time for name, at in self.memory.arriving(time).items()}
        known = tuple(each for each in self.bundle.roots if fingerprint(each) not in arriving)
        if known and TrustBundle(self.bundle.trust_domain, known).accepts(leaf):
            return 0.0
        if not self.bundle.accepts(leaf):
            return None
        return max(arriving.values()) if known else 0.0  # without a known root, waiting would only prolong an outage


def lacks_withdrawals(one: Trust, other: Trust) -> bool:
    """Return whether a memory only lacks withdrawals that another one has, as after a restore of etcd."""
    is_same = (one.trust_domain, one.returns) == (other.trust_domain, other.returns)
    return is_same and {*one.withdrawn} < {*other.withdrawn}


def read_published(stored: Bundle) -> Published | None:
    """Return the content of a bundle; None if no signer has written it."""
    try:
        memory = msgspec.json.decode(stored.metadata.annotations[ANNOTATION], type=Memory)
    except KeyError, ValueError:
        return None
    try:
        roots = tuple(each.public_bytes(Encoding.DER) for each in read_all(stored.spec.trust_bundle))
    except ValueError, CaserverError:
        roots = ()
    return Published(memory, TrustBundle(memory.trust.trust_domain, roots))


def after(before: Published | None, answer: RootsAnswer, time: float, *, wanted: str, renewal: float) -> Published:
    """Return the roots after an answer of the servers; ClientError if its roots must not be used.

    ``wanted`` is the operator's trust domain. A root that a restore has lost stays for the ``renewal`` seconds that pods need.
    """
    now = Now(time, time)
    ours = from_trust(before.memory.trust, before.bundle, now) if before else None
    ca = followed(ca_of(answer, ours, wanted), answer, now, is_late=False)
    if ca.lost is not None and (ca.lost.is_final or time >= ca.lost.move_at + renewal):
        ca = handed_over(ca, now, is_needed=False)
    added = dict[str, float]()
    if before is not None:
        added = before.memory.arriving(time)
        added |= dict.fromkeys(sorted(ca.certificates.keys() - set(map(fingerprint, before.bundle.roots))), time)
    return Published(Memory(to_trust(ca, 0.0), added), ca.bundle)
