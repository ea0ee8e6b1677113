"""The order for a trial signature: a leaf that gives nobody an identity.

Its private key is dropped before the provider sees the order, and its SPIFFE ID is not that of a service. Lifetime, DNS
names and subject have the form of real leaves, because a provider can refuse each of them.
"""

from __future__ import annotations

from caserver.common.environment import SystemEntropy
from caserver.pki.csr import make_csr
from caserver.pki.dns_names import common_name, dns_names
from caserver.pki.keys import public_key_der
from caserver.pki.serials import SERIAL_BYTES, serial_from
from caserver.server.authority.ca_keys import Issuer
from caserver.server.keys.private_keys import SignOnlyKey
from caserver.server.providers.ports import SigningOrder
from caserver.server.state.machine.ledger import BACKDATED

_NAME = "trial"


def trial_order(issuer: Issuer, now: int) -> SigningOrder:
    """Return a new order for ``issuer``."""
    entropy = SystemEntropy()  # nothing keeps these values, so a trial must not shift the numbers of a seeded run
    key = SignOnlyKey.generate(entropy, "ec", 256).signer
    uri = f"spiffe://{issuer.trust_domain}/caserver/{_NAME}"
    return SigningOrder(
        spiffe_uri=uri,
        public_key=public_key_der(key.public_key()),
        serial=serial_from(entropy.bytes(SERIAL_BYTES)) if issuer.signs_here else 0,
        not_before=max(now - BACKDATED, issuer.not_before),
        not_after=min(now - BACKDATED + issuer.effective.leaf_ttl, issuer.not_after),
        dns_names=dns_names(_NAME, issuer.effective.leaf_domains),
        common_name=common_name(_NAME, issuer.effective.subject_domain or ""),
        csr_pem="" if issuer.signs_here else make_csr(key, uri),
    )
