"""The request of a signer for the leaves of pods."""

from __future__ import annotations

import msgspec

from caserver.server.acl.permissions import SERVICE_WRITE
from caserver.server.holders.pods import PODS_LEVEL
from caserver.server.operations.ca import DROP_AFTER, LeavesSigned, Terms
from caserver.server.operations.request import Request, Signs, Writes, operation


class PodKey(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The key of a pod: in a CSR, or with a proof."""

    terms: Terms  # with the service
    pod_uid: str
    csr: str = ""  # PEM
    public_key: bytes = b""  # SubjectPublicKeyInfo, DER
    proof: bytes = b""


# The permission is checked again for each service.
@operation(SERVICE_WRITE, DROP_AFTER, writes=Writes.LEDGER, level=PODS_LEVEL, signs=Signs.LEAVES)
class SignForPods(Request[LeavesSigned], frozen=True):
    """Sign the keys of pods; each can fail on its own."""

    keys: tuple[PodKey, ...]

    @property
    def size(self) -> int:
        """Number of leaves."""
        return len(self.keys)
