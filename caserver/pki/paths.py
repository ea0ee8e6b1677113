"""Verify the path from a leaf to a root by the rules of both Go and OpenSSL.

A TLS handshake asks only OpenSSL. Go is stricter in places: it counts every CA certificate towards a path length, applies
name constraints to more names, and compares subjects byte by byte.

Step 3 of a rotation: prepare the new root.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric.padding import MGF1, PSS
from cryptography.hazmat.primitives.asymmetric.rsa import RSAPublicKey
from cryptography.x509.oid import ExtensionOID

from caserver.common.note_codes import NoteCode
from caserver.common.notes import Note
from caserver.pki.certificates import LEAF_EXTENDED_KEY_USAGE, extension, has_mldsa_signature, public_key_der
from caserver.pki.chain import leads_to, named, same_authority, unknown_critical_extensions
from caserver.pki.extension_lists import extensions
from caserver.pki.keys import STRONG_HASHES
from caserver.pki.name_constraints import exclusions, form_problems, is_readable, shown, subject_names, subtrees
from caserver.pki.spiffe import signing_uri

_CANDIDATES_MAX = 100  # Go gives up after so many signature checks

_Path = tuple[x509.Certificate, ...]  # CA certificates, the issuer of the leaf first


def leaf_refusal(
    leaf: x509.Certificate, chain: Sequence[x509.Certificate], roots: Sequence[x509.Certificate]
) -> str | None:
    """Return why a verifier that trusts ``roots`` rejects the leaf with this chain, or None. Times are not checked."""
    issuers = [each for each in (*roots, *chain) if leads_to(leaf, each)]
    return _refusal(issuers, chain, roots, [*_names(leaf), *subject_names(leaf.subject)])


def refusal(
    issuers: Sequence[x509.Certificate],
    chain: Sequence[x509.Certificate],
    roots: Sequence[x509.Certificate],
    trust_domain: str,
) -> str | None:
    """Like ``leaf_refusal``, for any leaf of the trust domain. ``issuers`` are the certificates of the signing key."""
    return _refusal(issuers, chain, roots, [x509.UniformResourceIdentifier(signing_uri(trust_domain))])


def _refusal(
    issuers: Sequence[x509.Certificate],
    chain: Sequence[x509.Certificate],
    roots: Sequence[x509.Certificate],
    names: Sequence[x509.GeneralName],
) -> str | None:
    for each in chain:  # Go parses all of them, also those beside the path
        if (limits := extension(each, x509.NameConstraints)) is not None and not is_readable(limits):
            return f"{named(each)} {next(form_problems(limits, critical=False))}"
    pool = (*roots, *chain)
    faults, open_paths = list[str](), list[_Path]((each,) for each in reversed(issuers))
    budget = _CANDIDATES_MAX - sum(each.subject in {issuer.subject for issuer in issuers} for each in pool)
    while open_paths and budget >= 0:
        path = open_paths.pop()  # depth first, as Go searches
        if path[-1] in roots:
            if (fault := next(path_faults(path, names), None)) is None:
                return None
            faults.append(fault)
            continue
        candidates = [each for each in pool if each.subject == path[-1].issuer]
        budget -= len(candidates)
        new = (each for each in reversed(candidates) if not any(same_authority(each, seen) for seen in path))
        open_paths += [(*path, each) for each in new if leads_to(path[-1], each)]
    return faults[0] if faults else "Go finds no path to a root; each issuer name must equal a subject byte by byte"


def path_faults(path: _Path, names: Sequence[x509.GeneralName], further: int = 0) -> Iterator[str]:
    """Name every reason why a leaf with these names does not verify, with ``further`` CAs between it and the path."""
    for below, (authority, issuer) in enumerate(zip(path, (*path[1:], None), strict=True), further):
        undecided = _undecided_problem(authority, names)
        names = [*names, *_names(authority)]  # Go 1.19 applies constraints to the names of the CA itself
        problems = (
            *_encoding_problems(authority),
            *limit_problems(authority, below, names),
            _purpose_problem(authority),
            *(() if issuer is None else (policy_problem(authority, below), _signature_problem(authority, issuer))),
            None if issuer is None else _issuer_problem(authority, issuer),
            undecided,
        )
        yield from (f"{named(authority)} {each}" for each in problems if each)
        names += subject_names(authority.subject) if authority.subject != authority.issuer else []


def _encoding_problems(authority: x509.Certificate) -> Iterator[str]:
    if public_key_der(authority) not in authority.tbs_certificate_bytes:
        yield "has its key in a form that Go cannot read, such as a compressed point"
    yield from oid_problems(authority)
    if unknown := set(unknown_critical_extensions(authority)) - {ExtensionOID.CERTIFICATE_POLICIES.dotted_string}:
        yield f"has critical extensions that proxies may not know ({', '.join(sorted(unknown))})"
    for each in extensions(authority):
        if isinstance(each.value, x509.NameConstraints):
            yield from form_problems(each.value, critical=each.critical)


def go_warnings(authority: x509.Certificate) -> Iterator[Note]:
    """Name what Go rejects in a CA certificate that is still accepted, because running clusters may have it."""
    for each in extensions(authority):
        is_strict = each.critical and isinstance(each.value, x509.SubjectAlternativeName)
        if is_strict and all(
            isinstance(name, x509.OtherName | x509.RegisteredID | x509.DirectoryName) for name in each.value
        ):
            yield Note(
                NoteCode.GO_REJECTS,
                f"Go services reject new leaves: {named(authority)} has a critical Subject Alternative Name without a DNS "
                "name, URI, IP address or mail address; have it signed with subjectAltName not critical",
                certificate=named(authority),
            )


def _issuer_problem(authority: x509.Certificate, issuer: x509.Certificate) -> str | None:
    """OpenSSL takes only the certificate that the Authority Key Identifier names, also by its serial number."""
    wanted = extension(authority, x509.AuthorityKeyIdentifier)
    if wanted is None or wanted.authority_cert_serial_number in (None, issuer.serial_number):
        return None
    return (
        f"names the serial number {wanted.authority_cert_serial_number:x} for its issuer, so OpenSSL does not accept "
        f"{named(issuer)} in that place; give the issuer's certificate with that number"
    )


def _undecided_problem(authority: x509.Certificate, lower: Sequence[x509.GeneralName]) -> str | None:
    """OpenSSL rejects a name below a constraint of its type if it cannot compare such names."""
    limited = {_opaque_type(each) for each in subtrees(extension(authority, x509.NameConstraints))} - {None}
    name = next((each for each in lower if _opaque_type(each) in limited), None)
    if name is None:
        return None
    return f"has a Name Constraint for names such as {shown(name)} of a lower CA, which OpenSSL cannot check"


def _opaque_type(name: x509.GeneralName) -> object:
    if isinstance(name, x509.OtherName):
        return name.type_id
    return x509.RegisteredID if isinstance(name, x509.RegisteredID) else None


def oid_problems(authority: x509.Certificate) -> Iterator[str]:
    """Name each OID for which Go rejects a certificate."""
    identifiers = {
        "policy": [each.policy_identifier for each in extension(authority, x509.CertificatePolicies) or ()],
        "subject attribute": [each.oid for each in authority.subject],
        "extension": [each.oid for each in extensions(authority)],
        "Extended Key Usage": extension(authority, x509.ExtendedKeyUsage) or (),
    }
    for kind, found in identifiers.items():
        for oid in filter(is_too_large, found):
            yield f"has the {kind} {oid.dotted_string}, whose numbers Go 1.19 cannot read"


def is_too_large(oid: x509.ObjectIdentifier) -> bool:
    """Return whether Go rejects a certificate for an OID, such as one from a UUID."""
    return any(int(arc) >> 31 for arc in oid.dotted_string.split("."))


def _signature_problem(authority: x509.Certificate, issuer: x509.Certificate) -> str | None:
    if not (has_strong_hash(authority) or has_mldsa_signature(authority)):
        return "is not signed with SHA-256, SHA-384 or SHA-512"
    key, digest = issuer.public_key(), authority.signature_hash_algorithm
    if isinstance(authority.signature_algorithm_parameters, PSS) and isinstance(key, RSAPublicKey) and digest:
        try:
            key.verify(
                authority.signature, authority.tbs_certificate_bytes, PSS(MGF1(digest), digest.digest_size), digest
            )
        except InvalidSignature:
            return "has an RSA-PSS signature that Go cannot check (it needs rsa_pss_saltlen:digest)"
    return None


def _purpose_problem(authority: x509.Certificate) -> str | None:
    purposes = extension(authority, x509.ExtendedKeyUsage)
    if purposes is not None and not set(LEAF_EXTENDED_KEY_USAGE) <= set(purposes):
        return "has an Extended Key Usage that lacks clientAuth or serverAuth"
    return None


def policy_problem(authority: x509.Certificate, below: int) -> str | None:
    """Return why the policies of a CA certificate exclude leaves, with ``below`` others between them."""
    policies = extension(authority, x509.PolicyConstraints)
    if policies is not None and policies.require_explicit_policy in range(below + 2):
        return "requires a certificate policy, and leaves have none"
    return None


def limit_problems(authority: x509.Certificate, below: int, names: Iterable[x509.GeneralName]) -> Iterator[str]:
    """Name every reason why a CA certificate cannot stand above ``below`` others and these names."""
    constraints, usage = extension(authority, x509.BasicConstraints), extension(authority, x509.KeyUsage)
    if constraints is None or not constraints.ca:
        lack = "has no Basic Constraints" if constraints is None else "is not a CA"
        yield f"may not sign certificates: it {lack} (it needs basicConstraints=critical,CA:TRUE)"
    elif constraints.path_length is not None and below > constraints.path_length:
        yield f"limits the path length to {constraints.path_length}, but this path has the length {below}"
    if usage is not None and not usage.key_cert_sign:
        yield "may not sign certificates: its Key Usage lacks keyCertSign"
    yield from exclusions(authority, names)


def _names(certificate: x509.Certificate) -> list[x509.GeneralName]:
    return list(extension(certificate, x509.SubjectAlternativeName) or ())


def has_strong_hash(certificate: x509.Certificate) -> bool:
    """Return whether the signature uses a hash that every verifier accepts."""
    try:
        return isinstance(certificate.signature_hash_algorithm, STRONG_HASHES)
    except UnsupportedAlgorithm:
        return False
