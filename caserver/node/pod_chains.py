"""The chain that a pod gets with its leaf.

An agent shortens its chains before a withdrawal, and a cache replaces a chain that ends early. A pod keeps its chain until its
next leaf. So it gets no certificate that is known to become invalid before that leaf does.
"""

from __future__ import annotations

from caserver.authority.rotation.former_roots import compromised_roots
from caserver.operations.ca import IssuedLeaf
from caserver.pki.certificates import load_certificate, read_all, to_pem
from caserver.pki.chain import leads_to
from caserver.pki.one_path import one_path
from caserver.state.links import after_leaf
from caserver.state.model import CAState


def pod_chain(state: CAState, leaf: IssuedLeaf, now: int) -> tuple[str, str]:
    """Return the chain in PEM, and the ID of the root at which it ends."""
    if not after_leaf(leaf.chain_pem):
        return leaf.chain_pem, leaf.root_id
    gone = compromised_roots(state, now)
    roots = {each.id: load_certificate(each.pem) for each in state.roots if each.id == leaf.root_id or each not in gone}
    chain = read_all(leaf.chain_pem)
    lasting = [each for each in chain if each.not_valid_after_utc >= chain[0].not_valid_after_utc]
    path = one_path(chain, [*roots.values()], lasting) or chain
    anchor = next((name for name, root in roots.items() if leads_to(path[-1], root)), leaf.root_id)
    return "".join(map(to_pem, path)), anchor
