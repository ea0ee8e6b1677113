"""Shows the leaves of a host whose login a restored cluster refuses, so that the operator learns of this host."""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from caserver.client.leaf import Leaf
from caserver.pki.keys import load_private_key
from caserver.pki.leaf_proof import CHAIN_MAX, LEAVES_MAX, sign_for_host

_BODY_MAX = 64 * 1024  # bytes; the limit of the route. One chain with ML-DSA keys can take half of it.


def body_with_leaves(host_proof: str, leaves: Iterable[Leaf]) -> bytes:
    """Return the request with as many leaves as fit, the longest-lived first; empty if there is none."""
    body, signed, chain = b"", list[dict[str, bytes]](), list[bytes]()
    for leaf in sorted(leaves, key=lambda each: -each.not_after)[:LEAVES_MAX]:
        signature = sign_for_host(load_private_key(leaf.key, trusted=True), host_proof)
        more_signed = [*signed, {"Certificate": leaf.chain[0], "Signature": signature}]
        more_chain = [*dict.fromkeys([*chain, *leaf.chain[1:]])][:CHAIN_MAX]
        longer = msgspec.json.encode({"Proof": host_proof, "Leaves": more_signed, "Chain": more_chain})
        if len(longer) <= _BODY_MAX:
            body, signed, chain = longer, more_signed, more_chain
    return body
