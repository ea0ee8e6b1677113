"""Identities that a service uses: its leaf with the key, and the trust bundle to verify others."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from datetime import UTC, datetime

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding
from msgspec import Struct

from caserver.client.model.bundles import Bundles
from caserver.client.model.trust import Trust
from caserver.common.text.fields import Secret
from caserver.errors import CaserverError
from caserver.pki import diagnosis, keys
from caserver.pki.certificates import public_key_der, read_all, uri_sans
from caserver.pki.spiffe import parse_service_uri


class Leaf(Struct, frozen=True):
    """A leaf certificate with its private key. Times are epoch seconds."""

    service: str
    spiffe_id: str
    chain: tuple[bytes, ...]  # DER: the leaf, then the certificates that travel with it
    key: Secret  # PKCS#8, PEM
    not_before: int
    not_after: int

    @property
    def trust_domain(self) -> str:
        """The trust domain of the SPIFFE ID."""
        return self.spiffe_id.split("/")[2]

    @property
    def chain_pem(self) -> str:
        """The chain in PEM, leaf first."""
        return "".join(map(_pem, self.chain))


class TrustBundle(Struct, frozen=True):
    """The roots that a service trusts."""

    trust_domain: str
    roots: tuple[bytes, ...]  # DER

    @property
    def pem(self) -> str:
        """The roots in PEM."""
        return "".join(map(_pem, self.roots))

    def accepts(self, leaf: Leaf) -> bool:
        """Whether the leaf leads to one of the roots."""
        roots = tuple(diagnosis.Root("", _pem(each), None, "", active=False) for each in self.roots)
        return is_accepted(leaf, diagnosis.TrustBundle(self.trust_domain, roots))


Foreign = tuple[TrustBundle, ...]  # the roots of partners, sorted by trust domain; none is empty


class Identities(Struct, frozen=True):
    """Everything that is known at one moment; each change makes a new value with a higher version."""

    version: int = 0
    bundle: TrustBundle | None = None  # None until a server has answered
    leaves: Mapping[str, Leaf] = {}  # by service; without those that no server has signed yet
    trust: Trust | None = None  # None until the first leaf
    untouched: frozenset[str] = frozenset()  # services whose files may be newer than ``bundle``, until a server answers
    unused: Mapping[str, Leaf] = {}  # of services without ``leaves``: expired, unless the clock is wrong
    bundles: Bundles = Bundles()  # keys of JWT-SVIDs, and partners

    def foreign(self, *services: str) -> Foreign:
        """Return the roots of the partners that name one of these services."""
        return foreign_of(self.bundles, services)


def foreign_of(bundles: Bundles, services: Collection[str]) -> Foreign:
    """Return the roots of the partners that name one of these services."""
    return tuple(TrustBundle(domain, each.roots) for domain, each in bundles.of(services).items() if each.roots)


def is_accepted(leaf: Leaf, bundle: diagnosis.TrustBundle) -> bool:
    """Return whether the leaf leads to a root of the bundle."""
    if leaf.trust_domain != bundle.trust_domain:  # two clusters can have the same root
        return False
    first, *rest = map(x509.load_der_x509_certificate, leaf.chain)
    # Not the present time: the clock of this machine may be wrong. Root and intermediate are valid as long as their
    # leaves, but a cross-signed certificate may end earlier.
    rest = [each for each in rest if each.not_valid_after_utc >= first.not_valid_after_utc]
    return bool(bundle.accepting([first], rest, datetime.fromtimestamp(leaf.not_after, UTC)))


def read_leaf(chain_pem: str, key: Secret) -> Leaf:
    """Return the leaf in a chain; ValueError unless it is the certificate of one service, for this key."""
    try:
        chain = read_all(chain_pem)
        leaf, private_key = chain[0], keys.load_private_key(key, trusted=True)
        (spiffe_id,) = uri_sans(leaf)
        service = parse_service_uri(spiffe_id).service
    except (CaserverError, ValueError) as exc:
        raise ValueError(f"not a leaf with its key: {exc}") from exc
    if public_key_der(leaf) != keys.public_key_der(private_key.public_key()):
        raise ValueError(f"the key does not fit the leaf {spiffe_id}")
    return Leaf(
        service=service,
        spiffe_id=spiffe_id,
        chain=tuple(each.public_bytes(Encoding.DER) for each in chain),
        key=key,
        not_before=int(leaf.not_valid_before_utc.timestamp()),
        not_after=int(leaf.not_valid_after_utc.timestamp()),
    )


def _pem(der: bytes) -> str:
    return keys.encode_pem("CERTIFICATE", der)
