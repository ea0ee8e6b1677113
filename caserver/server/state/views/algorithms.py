"""The signature algorithms of a mesh: that of the root, and that of the keys of each service. Pure functions.

Leaves get ML-DSA keys only below an ML-DSA root. A classical root would make such a key pointless, and so one rotation
takes the whole mesh back.
"""

from __future__ import annotations

from collections.abc import Mapping

from msgspec import Struct

from caserver.pki.post_quantum.parameters import CLASSICAL, name_of
from caserver.server.state.machine.claims import grants_of, key_types_of
from caserver.server.state.stored.model import CAState


class Algorithms(Struct, frozen=True):
    """Names of parameter sets of ML-DSA; an empty one stands for EC or RSA."""

    root: str
    default: str  # LeafKeyType
    own: Mapping[str, str]  # the grants of services; ``CLASSICAL`` exempts one

    @classmethod
    def of(cls, state: CAState) -> Algorithms:
        """Return the algorithms in force."""
        active, configuration = state.active_root, state.configuration
        default = configuration.stored.effective.leaf_key_type if configuration else ""
        root = name_of(active.key_type, active.key_bits) if active else ""
        return cls(root, default or "", key_types_of(grants_of(state)))

    def leaf(self, service: str = "") -> str:
        """Return the key type for the leaves of a service, by default for one without a grant."""
        wanted = self.own.get(service, self.default)
        return wanted if self.root and wanted != CLASSICAL else ""

    def new_leaves(self, before: Algorithms) -> set[str]:
        """Return the parameter sets that the leaves of some service get, and did not have ``before``."""
        services = {"", *self.own, *before.own}
        return {self.leaf(each) for each in services if self.leaf(each) != before.leaf(each)} - {""}


def leaf_key_type(state: CAState, service: str = "") -> str:
    """Return ``Algorithms.leaf`` in a state. Each leaf asks for it, so it is quick below a classical root."""
    return Algorithms.of(state).leaf(service) if state.signs_with_mldsa else ""
