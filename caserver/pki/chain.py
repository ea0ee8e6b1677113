"""Certificate chains: check a signed leaf, and choose the cross-signed certificates that a leaf carries.

Step 9 of a leaf: sign the leaves.
"""

from __future__ import annotations

import functools
import math
from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from datetime import datetime, timedelta

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.x509.oid import ExtensionOID
from msgspec import Struct

from caserver.common.text.times import format_time
from caserver.errors import ProviderRefused
from caserver.pki import certificates
from caserver.pki.certificates import (
    LEAF_EXTENDED_KEY_USAGE,
    LeafTemplate,
    extension,
    is_issued_by,
    load_certificate,
    public_key_der,
    read_first,
)
from caserver.pki.extension_lists import extensions

# Cross-signed certificates that a leaf carries in every handshake. Eight of RSA-4096 roots have 10 kB, which still fits into
# TCP's first flight. Only proxies that trust a root more than eight rotations old need more.
CROSS_SIGNED_MAX = 8
# Bytes of DER in these certificates: four of ML-DSA-65, or three of ML-DSA-87. With the largest leaf, the chain stays
# below the 32 KiB that Java accepts in a handshake message. Envoy, gRPC and Go close the connection a little later.
CROSS_SIGNED_BYTES_MAX = 23_500
OVERLAP_MIN = timedelta(days=7)  # in which new leaves carry a new cross-signed certificate; its lifetime in Consul
_EXTERNAL_BACKDATED_MAX = 3600  # seconds by which an external provider may date a leaf before our own NotBefore

_KNOWN_CRITICAL = frozenset(
    {
        ExtensionOID.BASIC_CONSTRAINTS,
        ExtensionOID.KEY_USAGE,
        ExtensionOID.EXTENDED_KEY_USAGE,
        ExtensionOID.SUBJECT_ALTERNATIVE_NAME,
        ExtensionOID.NAME_CONSTRAINTS,
    }
)


def check_leaf(leaf_pem: str, template: LeafTemplate, issuer_pem: str) -> None:
    """Check a leaf that this process signed; RuntimeError if it differs from ``template``.

    A difference is a bug, never the caller's mistake.
    """
    leaf = x509.load_pem_x509_certificate(leaf_pem.encode())
    faults = _leaf_faults(leaf, template, load_certificate(issuer_pem))
    if leaf.serial_number != template.serial:
        faults.append("wrong serial number")
    if _validity(leaf) != (template.not_before, template.not_after):
        faults.append("wrong validity")
    if faults:
        raise RuntimeError(f"the signed leaf for {template.spiffe_uri} does not match its order: {'; '.join(faults)}")


class ExternalLeaf(Struct, frozen=True):
    """A leaf whose serial number and validity an external provider chose; times are epoch seconds."""

    pem: str  # one block, final newline
    serial: int
    not_before: int
    not_after: int


def check_external_leaf(leaf_pem: str, template: LeafTemplate, issuer_pem: str, *, now: int) -> ExternalLeaf:
    """Check a leaf that an external provider signed; ProviderRefused if it differs from ``template``.

    The provider chooses the serial number, and the validity within that of the template.
    """
    try:
        leaf = read_first(leaf_pem)
        faults = _leaf_faults(leaf, template, load_certificate(issuer_pem))
        starts, ends = _validity(leaf)
    except (ValueError, UnsupportedAlgorithm, x509.DuplicateExtension, x509.UnsupportedGeneralNameType) as exc:
        raise ProviderRefused(f"the provider returned no readable certificate for {template.spiffe_uri}") from exc
    if ends > template.not_after:
        faults.append("expires later than allowed")
    if not template.not_before - _EXTERNAL_BACKDATED_MAX <= starts <= now < ends:
        faults.append(
            f"valid from {format_time(starts)} to {format_time(ends)}, but now is {format_time(now)}: check the clocks"
        )
    if faults:
        raise ProviderRefused(
            f"the provider signed a wrong leaf for {template.spiffe_uri}, which was discarded: {'; '.join(faults)}"
        )
    return ExternalLeaf(certificates.to_pem(leaf), leaf.serial_number, starts, ends)


def _leaf_faults(leaf: x509.Certificate, template: LeafTemplate, issuer: x509.Certificate) -> list[str]:
    constraints = extension(leaf, x509.BasicConstraints)
    purposes = extension(leaf, x509.ExtendedKeyUsage)
    authority = extension(leaf, x509.AuthorityKeyIdentifier)
    checks = (
        ("wrong public key", public_key_der(leaf) == template.public_key),
        (f"the subject is not {template.common_name or 'empty'}", leaf.subject == certificates.leaf_subject(template)),
        ("wrong names, or they are not critical", _has_only_names(leaf, template)),
        ("wrong key usage", extension(leaf, x509.KeyUsage) == certificates.leaf_key_usage(template)),
        ("wrong extended key usage", purposes is not None and set(purposes) == set(LEAF_EXTENDED_KEY_USAGE)),
        ("not marked CA:FALSE", constraints is not None and not constraints.ca),
        ("the serial number is not positive", leaf.serial_number > 0),
        ("not signed by the issuer", is_issued_by(leaf, issuer)),
        ("wrong authority key identifier", authority == certificates.issuer_key_identifier(issuer)),
        ("expires after its issuer", leaf.not_valid_after_utc <= issuer.not_valid_after_utc),
        ("unknown critical extensions", not unknown_critical_extensions(leaf)),
    )
    return [fault for fault, passed in checks if not passed]


def _has_only_names(leaf: x509.Certificate, template: LeafTemplate) -> bool:
    """Whether the leaf has exactly its names, in any order. Without a subject, the SAN must be critical (RFC 5280 4.2.1.6)."""
    try:
        found = leaf.extensions.get_extension_for_class(x509.SubjectAlternativeName)
    except x509.ExtensionNotFound:
        return False
    is_marked = found.critical or bool(template.common_name)
    return is_marked and Counter(found.value) == Counter(certificates.alternative_names(template))


def _validity(certificate: x509.Certificate) -> tuple[int, int]:
    return int(certificate.not_valid_before_utc.timestamp()), int(certificate.not_valid_after_utc.timestamp())


def unknown_critical_extensions(certificate: x509.Certificate) -> list[str]:
    """Return the OIDs of critical extensions that verifiers may not know."""
    return [
        each.oid.dotted_string for each in extensions(certificate) if each.critical and each.oid not in _KNOWN_CRITICAL
    ]


def _named_issuer(certificate: x509.Certificate, issuer: x509.Certificate) -> bool:
    """Compare names and key identifiers only, which is much faster than the signature."""
    if certificate.issuer != issuer.subject:
        return False
    authority = extension(certificate, x509.AuthorityKeyIdentifier)
    wanted = None if authority is None else authority.key_identifier
    held = certificates.key_id(issuer)
    return wanted is None or held is None or wanted == held


def same_authority(one: x509.Certificate, other: x509.Certificate) -> bool:
    """Return whether both certificates have the same subject and key, so that a path needs only one of them."""
    return one.subject == other.subject and public_key_der(one) == public_key_der(other)


def time_fault(certificate: x509.Certificate, at: datetime) -> str | None:
    """Return why a certificate is not valid at time ``at``, or None."""
    if at < certificate.not_valid_before_utc:
        return f"{named(certificate)} is not valid before {format_time(certificate.not_valid_before_utc)}"
    if at > certificate.not_valid_after_utc:
        return f"{named(certificate)} expired at {format_time(certificate.not_valid_after_utc)}"
    return None


def named(certificate: x509.Certificate) -> str:
    """Name a certificate in a message."""
    subject = certificate.subject.rfc4514_string() or ", ".join(certificates.uri_sans(certificate))
    return f"certificate {subject} (serial {certificate.serial_number:x})"


def unexpired(pems: Iterable[str], at: datetime) -> tuple[str, ...]:
    """Return the certificates that are valid at time ``at``, in the same order."""
    return tuple(pem for pem in pems if time_fault(load_certificate(pem), at) is None)


class _CrossSigned(Struct, frozen=True):
    """A cross-signed certificate: one step on the path from a new root to an older one."""

    pem: str
    certificate: x509.Certificate
    planned_issuer: x509.Certificate | None = None  # of a certificate that is not signed yet

    def leads_to(self, authority: x509.Certificate) -> bool:
        """Return whether this certificate is one step from ``authority``."""
        if self.planned_issuer is not None:
            return same_authority(self.planned_issuer, authority)
        return leads_to(self.certificate, authority)


_Path = tuple[_CrossSigned, ...]


def intermediates_for(
    new_root_pem: str,
    previous: Sequence[tuple[str, Sequence[str]]],
    at: datetime,
    *,
    at_most: int = CROSS_SIGNED_MAX,
    planned_issuer: str | None = None,
) -> tuple[str, ...]:
    """Choose the cross-signed certificates that leaves under the new root carry, so that older trust bundles accept them.

    ``previous`` holds each root of the trust bundle with its intermediates. Every root that is valid at time ``at`` gets the
    shortest path from the new root. If more than ``at_most`` certificates are necessary, the longest paths are left out.
    ``planned_issuer`` is the root that will cross-sign the new one; that certificate is blank in the result.
    """
    new_root = load_certificate(new_root_pem)
    given = (pem for _, pems in previous for pem in pems)
    pool = [_CrossSigned(pem, load_certificate(pem)) for pem in dict.fromkeys(given)]
    pool = [link for link in pool if time_fault(link.certificate, at) is None]
    # The search finds the certificate with the latest expiry first.
    pool.sort(key=lambda link: link.certificate.not_valid_after_utc, reverse=True)
    if planned_issuer is not None:
        pool.insert(0, _CrossSigned("", new_root, load_certificate(planned_issuer)))
    anchors = [load_certificate(pem) for pem, _ in previous]
    anchors = [anchor for anchor in anchors if time_fault(anchor, at) is None and not same_authority(anchor, new_root)]
    reached = _paths(new_root, pool, at_most)
    paths = [path for anchor in anchors if (path := _shortest_path(reached, anchor))]
    kept = dict[str, None]()
    for path in sorted(paths, key=len):
        wanted = kept | dict.fromkeys(link.pem for link in path)
        if len(wanted) <= at_most:
            kept = wanted
    return tuple(pem if pem.endswith("\n") else pem + "\n" for pem in kept)


def accepts(old_root_pem: str, new_root_pem: str, carried: Sequence[str], at: datetime) -> bool:
    """Return whether a proxy that trusts only the old root accepts leaves that carry these cross-signed certificates."""
    return bool(intermediates_for(new_root_pem, [(old_root_pem, carried)], at))


def will_accept(old_root_pem: str, new_root_pem: str, carried: Sequence[str], since: datetime) -> bool:
    """Like ``accepts``, at ``since`` or any later time: a certificate from a clock that was ahead will become valid."""
    return bool(accepting_roots([old_root_pem], new_root_pem, carried, since))


def accepting_roots(
    old_root_pems: Collection[str], new_root_pem: str, carried: Collection[str], since: datetime
) -> frozenset[str]:
    """Return the old roots for which ``will_accept`` holds. One search serves all of them."""
    new_root, found = load_certificate(new_root_pem), set[str]()
    anchors = {pem: anchor for pem in old_root_pems if not same_authority(anchor := load_certificate(pem), new_root)}
    for at in {max(since, load_certificate(pem).not_valid_before_utc) for pem in (*anchors, *carried)}:
        pool = [_CrossSigned(pem, load_certificate(pem)) for pem in unexpired(carried, at)]
        reached = _paths(new_root, pool, CROSS_SIGNED_MAX)
        found.update(pem for pem in unexpired(anchors, at) if _shortest_path(reached, anchors[pem]))
    return frozenset(found)


def path_between(start_pem: str, root_pem: str, pems: Iterable[str]) -> tuple[str, ...]:
    """Return the shortest chain in ``pems`` from the CA of ``start_pem`` up to a root, without it. Times do not count."""
    pool = [_CrossSigned(pem, load_certificate(pem)) for pem in pems]
    path = _shortest_path(_paths(load_certificate(start_pem), pool), load_certificate(root_pem))
    return tuple(link.pem for link in path or ())


def beyond_reach(
    new_root_pem: str, carried: Iterable[str], known: Iterable[str], root_pems: Iterable[str]
) -> tuple[str, ...]:
    """Return the roots that the ``known`` cross-signed certificates connect to the new root, but the ``carried`` ones do not."""
    new_root = load_certificate(new_root_pem)
    near = _paths(new_root, [_CrossSigned(pem, load_certificate(pem)) for pem in carried])
    far = _paths(new_root, [_CrossSigned(pem, load_certificate(pem)) for pem in known])
    anchors = [(pem, load_certificate(pem)) for pem in root_pems]
    return tuple(
        pem
        for pem, anchor in anchors
        if not same_authority(anchor, new_root)
        and _shortest_path(near, anchor) is None
        and _shortest_path(far, anchor) is not None
    )


def _shortest_path(paths: Iterable[_Path], anchor: x509.Certificate) -> _Path | None:
    """Return the first result of ``_paths`` that leads to ``anchor``, or None."""
    return next((path for path in paths if path[-1].leads_to(anchor)), None)


def _paths(start: x509.Certificate, pool: Sequence[_CrossSigned], at_most: float = math.inf) -> list[_Path]:
    """Return a path from the root ``start`` to each certificate within ``at_most`` steps, shortest first."""
    paths: list[_Path] = [(link,) for link in pool if same_authority(link.certificate, start)]
    entered = [start]
    for path in paths:  # grows: a breadth-first search
        if len(path) >= at_most:
            break
        for link in (each for each in pool if path[-1].leads_to(each.certificate)):
            if not any(same_authority(link.certificate, each) for each in entered):
                entered.append(link.certificate)
                paths.extend((*path, twin) for twin in pool if same_authority(twin.certificate, link.certificate))
    return paths


@functools.lru_cache(maxsize=4096)  # searches repeat the same pairs, and verifying a signature is slow
def leads_to(certificate: x509.Certificate, issuer: x509.Certificate) -> bool:
    """Return whether ``issuer`` signed ``certificate``, as a verifier of a chain finds it."""
    return _named_issuer(certificate, issuer) and is_issued_by(certificate, issuer)
