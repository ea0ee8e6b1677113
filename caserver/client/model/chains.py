"""The chain with which a service presents its leaf: one path to a trusted root, since some verifiers search for none."""

from __future__ import annotations

from functools import lru_cache

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding
from msgspec import Struct
from msgspec.structs import replace

from caserver.client.leaf import Leaf, TrustBundle
from caserver.pki.certificates import extension, load_certificate, public_key_der
from caserver.pki.one_path import one_path

LEAD = 60.0  # seconds before its end at which a cross-signed certificate leaves the chain; the service must reload


class Anchors(Struct, frozen=True):
    """The roots by which a client judges its leaves."""

    bundle: TrustBundle  # of its services
    listed: TrustBundle  # of the servers
    offered: tuple[str, ...] | None  # PEM of the certificates that leaves carry now; None before the first answer


def unexpired(leaf: Leaf, time: float) -> Leaf:
    """Return the leaf without the certificates that end now, before the leaf does."""
    rest = (each for each in leaf.chain[1:] if _not_after(each) >= min(leaf.not_after, time + LEAD))
    return replace(leaf, chain=(leaf.chain[0], *rest))


def shortened(leaf: Leaf, anchors: Anchors) -> Leaf:
    """Return the leaf with one path: to a listed root, otherwise to a lost one. Without either, it stays as it is."""
    chain = [*map(x509.load_der_x509_certificate, leaf.chain)]
    links = {*map(_link, chain if anchors.offered is None else map(load_certificate, anchors.offered))}
    offered = [each for each in chain if _link(each) in links]
    for bundle, wanted in ((anchors.listed, offered), (anchors.bundle, chain)):
        if path := one_path(chain, [*map(x509.load_der_x509_certificate, bundle.roots)], wanted):
            return replace(leaf, chain=tuple(each.public_bytes(Encoding.DER) for each in path))
    return leaf


def _link(certificate: x509.Certificate) -> tuple[object, ...]:
    """Return the two authorities of a certificate. A second rotation between them replaces it by an equivalent one."""
    authority = extension(certificate, x509.AuthorityKeyIdentifier)
    return public_key_der(certificate), certificate.issuer, authority and authority.key_identifier


@lru_cache(maxsize=64)  # all leaves share a few
def _not_after(der: bytes) -> float:
    return x509.load_der_x509_certificate(der).not_valid_after_utc.timestamp()
