"""Checks the peers of a TLS context.

OpenSSL has one store for the roots of all trust domains. So a check after the handshake ties each peer to the roots of its
own domain, and a partner cannot speak for us or for another partner (X509-SVID 5.1, Federation 4.2). A hostile partner that
copies the name of a CA can still make handshakes fail, but it never gets a peer accepted.
"""

from __future__ import annotations

import hashlib
import logging
import ssl
from collections.abc import Iterator, Sequence

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm

from caserver.client.leaf import Foreign, Leaf, TrustBundle
from caserver.errors import InvalidCSR
from caserver.pki import tls
from caserver.pki.certificates import extension, is_issued_by, key_id
from caserver.pki.der import elements
from caserver.pki.keys import public_key_der
from caserver.pki.spiffe import NAMESPACE, domain_of, parse_service_uri, signing_uri
from caserver.pki.x509_svid import svid_id

_Name = tuple[frozenset[tuple[str, str]], bytes | None]  # by which OpenSSL finds an issuer: subject and key ID

_log = logging.getLogger("caserver.client")


def whole_id(text: str) -> str | None:
    """Return a SPIFFE ID with scheme and trust domain in lower case; None if the text is not the ID of a workload."""
    domain = domain_of(text)
    return domain and f"{signing_uri(domain)}/{text.split('/', 3)[3]}"


class Peers:
    """The roots of one context of OpenSSL, and the check of its peers."""

    def __init__(self, leaf: Leaf, bundle: TrustBundle, foreign: Foreign, names: frozenset[str] | None) -> None:
        """``names`` are services of our trust domain and whole SPIFFE IDs; None accepts each service of that domain."""
        self._service, self._domain, self._names = leaf.service, bundle.trust_domain, names
        self._ids = {found for each in names or () if (found := whole_id(each))}
        self._partners = {domain_of(each) for each in self._ids} - {self._domain}
        wanted = _without_namesakes([each for each in foreign if each.trust_domain in self._partners], leaf, bundle)
        self.bundles = {each.trust_domain: each for each in (bundle, *wanted) if each.roots}
        self._accepted: set[bytes] = set()  # hashes of leaves; they end with the context, as its sessions do

    def fault(self, connection: ssl.SSLSocket | ssl.SSLObject) -> str | None:
        """Return why the peer of a completed handshake is refused."""
        der = connection.getpeercert(binary_form=True) or b""
        if fault := self._name_fault(tls.peer_uri(connection)):
            return fault
        try:
            uri = svid_id(der)
        except ValueError as exc:
            return str(exc)
        bundle = self.bundles.get(domain_of(uri) or "")
        if bundle is None:
            return f"{self._service} has no roots for the trust domain of {uri}"
        if len(self.bundles) == 1:  # OpenSSL knows no other roots
            return None
        # A resumed session has no chain, and a peer that this check has refused can resume, too.
        root, name = tls.verified_root(connection), hashlib.sha256(der).digest()
        if root not in bundle.roots and (root is not None or name not in self._accepted):
            return f"the certificate of {uri} leads to no root of its trust domain"
        self._accepted.add(name)
        return None

    def _name_fault(self, uri: str | None) -> str | None:
        if uri is None:
            return "the certificate of the peer has no SPIFFE ID"
        if whole_id(uri) in self._ids:
            return None
        if domain_of(uri) in self._partners:
            return self._unexpected(uri)
        try:
            peer = parse_service_uri(uri)
        except InvalidCSR as exc:
            return exc.detail
        if (peer.trust_domain, peer.namespace) != (self._domain, NAMESPACE):
            return f"{peer.uri} belongs to another trust domain"
        return None if self._names is None or peer.service in self._names else self._unexpected(peer.uri)

    def _unexpected(self, uri: str) -> str:
        return f"{self._service} expects {' or '.join(sorted(self._names or ()))}, but the peer is {uri}"


def _without_namesakes(partners: Sequence[TrustBundle], leaf: Leaf, ours: TrustBundle) -> Iterator[TrustBundle]:
    """Leave out the roots that OpenSSL could take for another CA.

    OpenSSL tries only the first issuer with a fitting name. A partner that copied the name of our root, or of another
    partner's root, would make the handshakes of that CA fail.
    """
    if not partners:
        return
    names = _RootNames(partners, leaf, ours)
    for partner in partners:
        distinct = names.distinct_roots(partner)
        kept = tuple(der for der in partner.roots if der in distinct or der in ours.roots)
        if kept != partner.roots:
            _log.warning("ignored a root of %s: it is unreadable, or has the name of another CA", partner.trust_domain)
        yield TrustBundle(partner.trust_domain, kept)


class _RootNames:
    """Decides to which CA the name of a root belongs.

    Our names belong to us. Any other name belongs to the root whose key ID is a hash of its own key, because only that CA
    can have the key.
    """

    def __init__(self, partners: Sequence[TrustBundle], leaf: Leaf, ours: TrustBundle) -> None:
        self._partners = partners
        self._readable = {der: root for each in partners for der in each.roots if (root := _readable(der))}
        self._owners = {der for der, root in self._readable.items() if _owns_key_id(root)}
        self._ours = {*_our_names(leaf, ours)}

    def distinct_roots(self, partner: TrustBundle) -> set[bytes]:
        """Return the readable roots of a partner whose names belong to no other CA."""
        of_others = self._names_of_others(partner)
        found = set[bytes]()
        for der in self._readable.keys() & partner.roots:
            taken = self._ours if der in self._owners else self._ours | of_others
            if _is_distinct(self._readable[der], taken):
                found.add(der)
        return found

    def _names_of_others(self, partner: TrustBundle) -> set[_Name]:
        """Return the names that the other partners own, also if this partner lists the same root beside its copy."""
        others = {der for each in self._partners if each is not partner for der in each.roots}
        return {_subject(self._readable[der]) for der in self._owners & others}


def _readable(der: bytes) -> x509.Certificate | None:
    try:
        root = x509.load_der_x509_certificate(der)
        _subject(root), root.public_key()
        tls.client_context(None, None, ca_pems=[TrustBundle("", (der,)).pem])  # OpenSSL may refuse more
    except (
        ValueError,
        TypeError,
        ssl.SSLError,
        UnsupportedAlgorithm,
        x509.InvalidVersion,
        x509.DuplicateExtension,
        x509.UnsupportedGeneralNameType,
    ):
        return None
    return root


def _owns_key_id(root: x509.Certificate) -> bool:
    """Whether its maker has the key, and the key ID is a hash of it: that of RFC 5280, of RFC 7093, or of Consul."""
    info = public_key_der(root.public_key())
    bits = elements(elements(info)[0][1])[1][1][1:]
    hashes = hashlib.sha1(bits).digest(), hashlib.sha256(bits).digest()[:20], hashlib.sha256(info).digest()  # noqa: S324 - the standard
    return key_id(root) in hashes and is_issued_by(root, root)


def _is_distinct(root: x509.Certificate, names: set[_Name]) -> bool:
    subject, own_id = _subject(root)
    return not any(subject == name and (None in (own_id, other) or own_id == other) for name, other in names)


def _our_names(leaf: Leaf, ours: TrustBundle) -> Iterator[_Name]:
    yield from map(_subject, map(x509.load_der_x509_certificate, ours.roots))
    for each in map(x509.load_der_x509_certificate, leaf.chain):
        authority = extension(each, x509.AuthorityKeyIdentifier)
        yield _folded(each.issuer), authority.key_identifier if authority else None


def _subject(certificate: x509.Certificate) -> _Name:
    return _folded(certificate.subject), key_id(certificate)


def _folded(name: x509.Name) -> frozenset[tuple[str, str]]:
    """Return a name without case and spaces, which OpenSSL partly ignores."""
    return frozenset((each.oid.dotted_string, "".join(str(each.value).lower().split())) for each in name)
