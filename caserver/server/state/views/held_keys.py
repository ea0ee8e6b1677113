"""Which keys below a given root the cluster has held. Pure functions; certificates are PEM.

``apply`` must not use this module: certificates are parsed here.
"""

from __future__ import annotations

from collections import defaultdict
from functools import lru_cache

from cryptography import x509

from caserver.pki.certificates import load_certificate, public_key_der
from caserver.pki.chain import leads_to
from caserver.server.state.machine.given_roots import stored_given
from caserver.server.state.stored.model import CAState, GivenRoot


@lru_cache(maxsize=8192)  # each rotation compares the keys of all barred roots
def key_of(pem: str) -> bytes:
    """Return the public key of a certificate, as DER."""
    return public_key_der(load_certificate(pem))


@lru_cache(maxsize=64)
def held_below(root: GivenRoot) -> frozenset[str]:
    """Return the intermediates whose keys the cluster or its provider has held.

    Cluster level 2 recorded whole chains only. There, these are the certificates that have signed no other one.
    """
    certificates = {pem: load_certificate(pem) for pem in root.below}
    issued: dict[x509.Name, list[x509.Certificate]] = defaultdict(list)
    for each in certificates.values():
        issued[each.issuer].append(each)
    lowest = (
        pem
        for pem, each in certificates.items()
        if not any(other is not each and leads_to(other, each) for other in issued[each.subject])
    )
    return frozenset((*root.held, *lowest))


def spent_keys(state: CAState) -> dict[bytes, GivenRoot]:
    """Return the keys that the cluster held below a root before its return, each with that root. They stay barred."""
    returned = (each for each in stored_given(state) if each.spent)
    return {key_of(pem): each for each in returned for pem in held_below(each).intersection(each.spent)}
