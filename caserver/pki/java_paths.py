"""Chains that Java rejects, but Go and OpenSSL accept. The rules are those of RFC 5280 6.1, as OpenJDK 17 applies them.

Java validates a chain in two ways. The trust manager of TLS ends the path at the nearest root. java-spiffe takes the whole
chain as one path, so the certificates beyond that root count, too. Of a root, Java uses only name and key: it reads the
constraints and policies of a root only in its cross-signed certificate.

Step 3 of a rotation: prepare the new root.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from datetime import datetime
from functools import partial
from itertools import pairwise

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtensionOID

from caserver.common.note_codes import NoteCode
from caserver.common.notes import Note
from caserver.common.text.quoting import printable
from caserver.pki.certificates import cross_sign, extension, key_id, load_certificate, with_name
from caserver.pki.chain import leads_to, named, same_authority, time_fault, unknown_critical_extensions
from caserver.pki.java_crash import path_crash
from caserver.pki.java_names import (
    HOST,
    Limits,
    Undecided,
    brief,
    host_in,
    host_in_subject,
    is_self_issued,
    limits_of,
    names_of,
    reading_problems,
)
from caserver.pki.java_policies import policy_problems
from caserver.pki.name_constraints import permits_name
from caserver.pki.paths import limit_problems, policy_problem
from caserver.remedies import run

_POLICIES = {
    ExtensionOID.CERTIFICATE_POLICIES.dotted_string,
    ExtensionOID.POLICY_CONSTRAINTS.dotted_string,
    ExtensionOID.POLICY_MAPPINGS.dotted_string,
    ExtensionOID.INHIBIT_ANY_POLICY.dotted_string,
}
_CURVES = (ec.SECP256R1, ec.SECP384R1, ec.SECP521R1)

_Path = Sequence[x509.Certificate]  # CA certificates, the issuer of the leaf first


def order_fault(chain: Sequence[x509.Certificate], roots: Sequence[x509.Certificate], at: datetime) -> str | None:
    """Return why a chain is not one path to a root, or not valid above its first certificate. A new leaf repairs that."""
    for each, issuer in pairwise(chain):
        if fault := time_fault(issuer, at):
            return fault
        if each.issuer != issuer.subject or not (leads_to(each, issuer) or _has_other_encoding(each, issuer)):
            return f"{named(each)} is not followed by its issuer"
    if any(leads_to(chain[-1], root) for root in roots):
        return None
    return f"the chain ends at {chain[-1].issuer.rfc4514_string()}, which is not in the trust bundle"


def java_fault(
    path: _Path,
    roots: Sequence[x509.Certificate],
    names: Iterable[x509.GeneralName],
    leaf: x509.Certificate | None = None,
) -> str | None:
    """Return why Java rejects the CA certificates that follow a leaf with these names.

    If the path is empty, only ``leaf`` tells which root has signed.
    """
    anchors = [root for root in roots if leaf is not None and not path and leads_to(leaf, root)]
    names = [*names]
    faults = (*_own_faults(path, roots, names), *_key_faults(anchors), *_common_faults(path))
    return next(iter(faults or path_crash(path, names)), None)


def planned_warnings(
    chain: Sequence[str],
    root: str,
    *,
    links: Sequence[str] = (),
    signer: str = "",
    listed: Sequence[str] = (),
    names: Sequence[x509.GeneralName] = (),
) -> list[Note]:
    """Return all warnings for leaves with these names that will carry ``chain`` and ``links``, in the words of the proof.

    A blank link stands for the copy of ``root`` that ``signer`` will cross-sign. ``listed`` are the other roots of the bundle.
    """
    above = [*filter(None, links), *listed]
    path = [load_certificate(each or _planned_copy(root, signer, above)) for each in (*chain, *links)]
    roots = [*map(load_certificate, (*listed, root))]
    faults = (*_own_faults(path, roots, names), *_key_faults(roots[-1:]), *_common_faults(path, first=len(chain)))
    return [*map(java_warning, dict.fromkeys(faults or path_crash(path, names)))]


def _planned_copy(root: str, signer: str, above: Sequence[str]) -> str:
    """Return a cross-signed copy of a root with a worthless signature."""
    issuer, key = load_certificate(signer), ec.derive_private_key(1, ec.SECP256R1())
    sign = partial(cross_sign, issuer_pem=signer, issuer_key=key, serial=1)
    return sign(
        for_cross_signing(root, above), not_before=issuer.not_valid_before_utc, not_after=issuer.not_valid_after_utc
    )


def _own_faults(path: _Path, roots: Sequence[x509.Certificate], names: Sequence[x509.GeneralName]) -> Iterator[str]:
    """Apply the rules that only Java has, to the path of the trust manager and to the whole one."""
    yield from (f"{_named(each)} {problem}" for each in (*roots, *path) for problem in reading_problems(each))
    yield from _key_faults(path)
    trusted = (place for place, each in enumerate(path) if any(same_authority(each, root) for root in roots))
    for part in (path[:end] for end in dict.fromkeys((next(trusted, len(path)), len(path))) if end):
        yield from _anchor_faults(part[-1], roots)
        yield from (f"{_named(each)} {problem}" for each, problem in policy_problems(part))
        try:
            yield from _name_faults(part, names)
        except Undecided as exc:
            yield f"Java fails on the Name Constraints of this chain, because it cannot {exc}"


def _common_faults(path: _Path, first: int = 0) -> Iterator[str]:
    """Apply the rules that Go and OpenSSL have, too, but only up to the nearest root. ``first`` is the place to begin at."""
    below = sum(not is_self_issued(each) for each in path[:first])
    for each in path[first:]:
        if unknown := sorted(set(unknown_critical_extensions(each)) - _POLICIES):
            yield f"{_named(each)} has critical extensions that Java does not know ({', '.join(unknown)})"
        problems = (policy_problem(each, below), *limit_problems(each, below, ()))
        yield from (f"{_named(each)} {problem}" for problem in problems if problem)
        below += not is_self_issued(each)


def _key_faults(authorities: Iterable[x509.Certificate]) -> Iterator[str]:
    for each in authorities:
        key = each.public_key()
        if isinstance(key, ec.EllipticCurvePublicKey) and not isinstance(key.curve, _CURVES):
            yield f"{_named(each)} has a key on the curve {key.curve.name}, but Java has only P-256, P-384 and P-521"


def _anchor_faults(top: x509.Certificate, roots: Sequence[x509.Certificate]) -> Iterator[str]:
    """Java looks for the root by all that the Authority Key Identifier says, apart from the name in it."""
    wanted = extension(top, x509.AuthorityKeyIdentifier) or x509.AuthorityKeyIdentifier(None, None, None)
    found = [root for root in roots if root.subject == top.issuer]
    found = [root for root in found if wanted.key_identifier in (None, key_id(root) or wanted.key_identifier)]
    if found and all(any(_key_faults([root])) for root in found):
        yield from _key_faults(found)
    serial = wanted.authority_cert_serial_number
    if found and all(root.version is x509.Version.v3 and serial not in (None, root.serial_number) for root in found):
        yield f"{_named(top)} names another serial number than that of its root; use authorityKeyIdentifier=keyid"


def _name_faults(path: _Path, names: Sequence[x509.GeneralName]) -> Iterator[str]:
    """Go down the path with the constraints of the CAs above; Undecided."""
    limits, owners = Limits(), list[tuple[str, Limits]]()
    for each in reversed(path):
        if not is_self_issued(each):
            yield from (_exclusion(owners, name, brief(name)) for name in names_of(each) if not limits.permits(name))
            if (host := host_in_subject(each)) and not limits.permits(host):
                yield _exclusion(owners, host, f"the common name {host.value}, which Java takes for a host name")
        if own := limits_of(each):
            limits = limits.combined(own) if owners else own
            owners.append((printable(each.subject.rfc4514_string()), own))
    yield from (_exclusion(owners, name, brief(name)) for name in names if not limits.permits(name))


def _exclusion(owners: Sequence[tuple[str, Limits]], name: x509.GeneralName, text: str) -> str:
    if owner := next((owner for owner, limits in owners if not limits.permits(name)), None):
        return f"the Name Constraints of {owner} exclude {text}"
    return (
        f"Java combines the Name Constraints of {' and '.join(owner for owner, _ in owners)} wrongly, and then excludes "
        f"{text}; give permitted names to only one of these CAs, or the same list to each"
    )


def _named(authority: x509.Certificate) -> str:
    """Name a CA without its serial number, which the plan does not know for a cross-signed copy."""
    subject = authority.subject.rfc4514_string()
    return f"certificate {printable(subject)}" if subject else "a CA certificate"


def for_cross_signing(root_pem: str, above: Iterable[str]) -> str:
    """Return the model for the cross-signed copy of a root, which will stand below the certificates ``above``.

    The name of a generated root looks like a host name, as in Consul. Where DNS constraints exclude it, the model gets
    a DNS name that they permit, because Java then ignores the common name. Its signature means nothing.
    """
    root = load_certificate(root_pem)
    found = (extension(load_certificate(each), x509.NameConstraints) for each in (*above, root_pem))
    limits, host = [each for each in found if each is not None], host_in_subject(root)
    if not isinstance(host, x509.DNSName) or all(permits_name(each, host) for each in limits):
        return root_pem
    domains = [name.value for each in limits for name in each.permitted_subtrees or () if type(name) is x509.DNSName]
    for text in (f"cross-signed-root.{each.removeprefix('.')}" for each in (*domains, "invalid")):
        if HOST.fullmatch(text) and all(permits_name(each, x509.DNSName(text)) for each in limits):
            return with_name(root_pem, x509.DNSName(text))
    return root_pem


def csr_warnings(pem: str) -> tuple[Note, ...]:
    """Return what to change in the CSR of an intermediate before somebody signs it."""
    if (host := host_in(x509.load_pem_x509_csr(pem.encode()).subject)) is None:
        return ()
    warning = Note(
        NoteCode.COMMON_NAME_LIKE_HOST,
        f"Java takes the common name {host.value} for a host name, and rejects leaves if the Name Constraints of a "
        "higher CA exclude it",
        name=str(host.value),
    ).with_remedy(run('roots csr -subject="/CN=Mesh CA"', to="use a name with a space, which is safe"))
    return (warning,)


def java_warning(fault: str) -> Note:
    """Return the warning of a plan. A mesh without Java works, so the change is not refused."""
    return Note(NoteCode.JAVA_REJECTS, f"Java services reject new leaves: {fault}", reason=fault)


def _has_other_encoding(certificate: x509.Certificate, issuer: x509.Certificate) -> bool:
    """Java compares names as text. Our check of the signature needs equal bytes, and so does Go."""
    return certificate.issuer.public_bytes() != issuer.subject.public_bytes()
