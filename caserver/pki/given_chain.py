"""The chain of an intermediate that another CA has signed: read it, put it in order, and check it."""

from __future__ import annotations

import warnings
from collections.abc import Iterator, Sequence
from datetime import datetime, timedelta

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from msgspec import Struct

from caserver.common.note_codes import NoteCode
from caserver.common.notes import Note
from caserver.common.text import forms
from caserver.common.text.fields import format_go_duration
from caserver.common.text.times import format_time
from caserver.pki import keys
from caserver.pki.certificates import (
    extension,
    is_issued_by,
    key_id,
    load_certificate,
    read_first,
    to_pem,
    unreadable_part,
)
from caserver.pki.chain import leads_to, named, path_between
from caserver.pki.extension_lists import extensions
from caserver.pki.name_constraints import directory_names, permits_name, readable_limits, shown
from caserver.pki.paths import go_warnings, has_strong_hash, path_faults
from caserver.pki.spiffe import signing_uri

CERTIFICATES_MAX = 20
# Stands for the subjects that we choose: of leaves, of generated roots, and of intermediates in Vault.
_OUR_SUBJECT = x509.DirectoryName(x509.Name.from_rfc4514_string("CN=mesh"))


class UnreadablePart(ValueError):
    """A certificate is whole and in a known format, but a part of it cannot be read. The text has the remedy."""


class GivenChain(Struct, frozen=True):
    """Certificates (PEM) that an operator has given with a key."""

    root: str
    intermediates: tuple[str, ...] = ()  # from that of the key up to the root; empty if the key is the root's
    others: tuple[str, ...] = ()  # may cross-sign the root

    @property
    def signer(self) -> str:
        """The certificate of the key."""
        return self.intermediates[0] if self.intermediates else self.root


def read_chain(text: str) -> list[str]:
    """Return the certificates of a text in any form; ValueError if there is none, or one is damaged."""
    found = forms.certificates(text)
    if len(found) > CERTIFICATES_MAX:
        raise ValueError(f"there are {len(found)} certificates; the limit is {CERTIFICATES_MAX}")
    return [*dict.fromkeys(map(_readable, found))]


def _readable(certificate_pem: str) -> str:
    try:
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")  # about invalid serial numbers: ``operator_root`` refuses them
            certificate = read_first(certificate_pem)
    except ValueError:
        raise forms.WrongForm("a block is damaged, or is neither a certificate nor PKCS#7") from None
    if problem := unreadable_part(certificate):
        raise UnreadablePart(problem)
    return to_pem(certificate)


def with_key(pems: Sequence[str], public_key: object) -> list[str]:
    """Return the certificates for this key."""
    return [each for each in pems if _key(load_certificate(each)) == public_key]


def in_order(pems: Sequence[str], public_key: object) -> GivenChain:
    """Find the shortest way from a certificate of the key, which ``pems`` must have, to a root; ValueError if there is none."""
    # A file may also hold the predecessors of its certificates.
    pool = sorted(pems, key=lambda each: load_certificate(each).not_valid_after_utc, reverse=True)
    own, roots = with_key(pool, public_key), [each for each in pool if is_root(load_certificate(each))]
    found: list[tuple[str, tuple[str, ...]]] = [(root, ()) for root in roots if root in own] or [
        (root, path) for start in own for root in roots if (path := path_between(start, root, pool))
    ]
    if not found:
        raise ValueError(_gap(load_certificate(own[0]), [*map(load_certificate, pool)]))
    root, path = min(found, key=lambda each: len(each[1]))
    return GivenChain(root, path, tuple(each for each in pems if each not in (root, *path)))


def is_root(certificate: x509.Certificate) -> bool:
    """Return whether a certificate is self-signed. Old roots use SHA-1, and no verifier checks their signature."""
    is_old = certificate.subject == certificate.issuer and not has_strong_hash(certificate)
    return is_old or is_issued_by(certificate, certificate)


def _gap(start: x509.Certificate, pool: Sequence[x509.Certificate]) -> str:
    reached = [start]
    for each in reached:  # grows
        reached += [other for other in pool if other not in reached and leads_to(each, other)]
    last = reached[-1]
    if not has_strong_hash(last):
        further = path_faults((last,), ()) if _key(last) else ()
        return "; ".join((f"{named(last)} is not signed with SHA-256, SHA-384 or SHA-512", *further))
    issuer = last.issuer.rfc4514_string()
    if any(each.subject == last.issuer and each != last for each in pool):
        return f"{named(last)} was not signed by the given certificate {issuer}, but by another one of this name"
    return f"the chain ends at {named(last)}, which is not self-signed: its issuer {issuer} is missing"


def chain_problems(
    chain: GivenChain, *, trust_domain: str, now: datetime, leaf_ttl: int | None, below: int = 0
) -> list[str]:
    """Return why leaves would not verify with ``below`` more CAs under the chain. Without ``leaf_ttl``, times do not count."""
    path = tuple(map(load_certificate, (*chain.intermediates, chain.root)))
    found = [
        f"{named(each)} {problem}"
        for each in path
        for problem in (key_problem(each), leaf_ttl and validity_problem(each, now, leaf_ttl), _subject_limit(each))
        if problem
    ]
    ids = [each for each in map(key_id, path) if each]
    if len(set(ids)) < len(ids):
        found.append("two certificates have the same Subject Key Identifier")
    return [*found, *path_faults(path, [x509.UniformResourceIdentifier(signing_uri(trust_domain))], below)]


def _subject_limit(authority: x509.Certificate) -> str | None:
    """Verifiers accept leaves without a subject below such a CA. But the cluster could never leave it without an outage."""
    limits = readable_limits(authority)
    if limits is None or permits_name(limits, _OUR_SUBJECT):
        return None
    return (
        f"limits subjects with the Name Constraint {', '.join(map(shown, directory_names(limits)))}, so OpenSSL and Java "
        "would reject leaves with a common name, and the next root that this cluster cross-signs; leave dirName out"
    )


def strict_warnings(intermediates: Sequence[str], root: str) -> Iterator[Note]:
    """Name what only some verifiers reject. A mesh without them works, and companies cannot change their roots for it."""
    *path, anchor = map(load_certificate, (*intermediates, root))
    for each in (*path, anchor):
        if lacking := ", ".join(_strict_lacks(each, is_anchor=each == anchor)):
            yield Note(
                NoteCode.STRICT_VERIFIERS_REJECT,
                f"{named(each)} lacks {lacking}, so strict verifiers reject the leaves, such as Python 3.13 by default",
                certificate=named(each),
                lacks=lacking,
            )
        if each != anchor and (fault := key_usage_fault(each)):
            yield Note(NoteCode.KEY_USAGE_MISSING, fault, certificate=named(each))
        if limits := directory_names(extension(each, x509.NameConstraints)):
            yield Note(
                NoteCode.RUSTLS_MAY_REJECT,
                f"{named(each)} has the Name Constraint {shown(limits[0])}, so programs with rustls may reject the leaves",
                certificate=named(each),
            )
        yield from go_warnings(each)


def _strict_lacks(authority: x509.Certificate, *, is_anchor: bool) -> list[str]:
    needs = {
        "Key Usage": extension(authority, x509.KeyUsage),
        "critical Basic Constraints": any(
            each.critical and each.oid == x509.BasicConstraints.oid for each in extensions(authority)
        ),
        "Subject Key Identifier": key_id(authority),
        "Authority Key Identifier": is_anchor or extension(authority, x509.AuthorityKeyIdentifier),
    }
    return [name for name, has in needs.items() if not has]


def refused_before_level_3(intermediates: Sequence[str], root: str, *, signs_leaves: bool) -> str | None:
    """Return the property of an accepted chain that older servers refuse. ``signs_leaves``: its first certificate does."""
    chain = [*map(load_certificate, (*intermediates, root))]
    if any(directory_names(extension(each, x509.NameConstraints)) for each in chain):
        return "a chain with a Name Constraint for directory names"
    lacking = _strict_lacks(chain[0], is_anchor=False) if signs_leaves else ()
    return f"an intermediate without {', '.join(lacking)}" if lacking else None


def key_usage_fault(intermediate: x509.Certificate) -> str | None:
    """Return why SPIFFE libraries refuse a chain with this certificate (X509-SVID 4.3)."""
    if extension(intermediate, x509.KeyUsage) is not None:
        return None
    return f"{named(intermediate)} has no Key Usage, so SPIFFE libraries cannot load their own leaves"


def has_classical_key(certificate: x509.Certificate) -> bool:
    """Return whether a certificate has an EC or RSA key."""
    return isinstance(_key(certificate), keys.ClassicalPublicKey)


def key_problem(certificate: x509.Certificate) -> str | None:
    """Return why proxies would not accept the key of a CA."""
    if not has_classical_key(certificate):
        return "has a key that is neither EC nor RSA"
    fault = keys.public_key_fault(certificate.public_key())
    return fault and f"has a key that is refused: {fault}"


def validity_problem(certificate: x509.Certificate, now: datetime, leaf_ttl: int) -> str | None:
    """Return why a CA cannot issue leaves that live for ``leaf_ttl`` seconds."""
    starts, ends = certificate.not_valid_before_utc, certificate.not_valid_after_utc
    if starts > now:
        return f"is not valid before {format_time(starts)}, and now is {format_time(now)}"
    if ends <= now:
        return f"expired at {format_time(ends)}"
    if ends < now + timedelta(seconds=leaf_ttl):
        return f"expires at {format_time(ends)}, before a leaf of {format_go_duration(leaf_ttl)} that is issued now"
    return None


def names_issuer_serial(certificate_pem: str) -> bool:
    """Return whether OpenSSL accepts only one certificate as the issuer, and so no cross-signed copy of it."""
    authority = extension(load_certificate(certificate_pem), x509.AuthorityKeyIdentifier)
    return authority is not None and authority.authority_cert_serial_number is not None


def _key(certificate: x509.Certificate) -> object:
    try:
        return certificate.public_key()
    except ValueError, UnsupportedAlgorithm:
        return None
