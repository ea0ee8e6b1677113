"""The chain that a pod gets with its leaf.

An agent shortens its chains before a withdrawal, and a cache replaces a chain that ends early. A pod keeps its chain until its
next leaf. So it gets no certificate that is known to become invalid before that leaf does.
"""

from __future__ import annotations

from caserver.pki.certificates import all_to_pem, load_certificate, read_all
from caserver.pki.chain import leads_to
from caserver.pki.one_path import one_path
from caserver.server.authority.rotation.cross_signers import compromised_roots
from caserver.server.operations.ca import IssuedLeaf
from caserver.server.state.stored.model import CAState
from caserver.server.state.views.links import after_leaf


class PodChains:
    """The chains of the leaves in one answer. Those of a batch share the work."""

    def __init__(self, state: CAState, now: int) -> None:
        self._state, self._now = state, now
        self._found: dict[tuple[str, str, int], tuple[str, str]] = {}

    def of(self, leaf: IssuedLeaf) -> tuple[str, str]:
        """Return the chain in PEM, and the ID of the root at which it ends."""
        if not (rest := after_leaf(leaf.chain_pem)):
            return leaf.chain_pem, leaf.root_id
        if (key := (rest, leaf.root_id, leaf.not_after)) not in self._found:
            self._found[key] = self._after(leaf)
        kept, anchor = self._found[key]
        return leaf.chain_pem.removesuffix(rest) + kept, anchor

    def _after(self, leaf: IssuedLeaf) -> tuple[str, str]:
        gone = compromised_roots(self._state, self._now)
        staying = (each for each in self._state.roots if each.id == leaf.root_id or each not in gone)
        roots, chain = {each.id: load_certificate(each.pem) for each in staying}, read_all(leaf.chain_pem)
        lasting = [each for each in chain if each.not_valid_after_utc >= chain[0].not_valid_after_utc]
        path = one_path(chain, [*roots.values()], lasting) or chain
        anchor = next((name for name, root in roots.items() if leads_to(path[-1], root)), leaf.root_id)
        return all_to_pem(path[1:]), anchor
