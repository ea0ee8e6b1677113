"""What Java's ``CertPathValidator`` rejects, although Go and OpenSSL accept it.

java-spiffe gives it the whole chain as one path. So the certificates beyond the nearest root count, too. Java reads the
constraints of a root only in its cross-signed certificate.

Step 3 of a rotation: prepare the new root.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from datetime import datetime
from itertools import pairwise

from cryptography import x509
from cryptography.x509.oid import ExtensionOID, NameOID

from caserver.pki.certificates import extension
from caserver.pki.chain import leads_to, named, time_fault, unknown_critical_extensions
from caserver.pki.name_constraints import permits_name
from caserver.pki.paths import limit_problem, policy_problem

_POLICIES = {
    each.dotted_string
    for each in (ExtensionOID.CERTIFICATE_POLICIES, ExtensionOID.POLICY_CONSTRAINTS, ExtensionOID.INHIBIT_ANY_POLICY)
}
_LABEL = r"[A-Za-z0-9][A-Za-z0-9-]*"
_HOST = re.compile(rf"{_LABEL}(\.{_LABEL})*")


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
    path: Sequence[x509.Certificate], roots: Sequence[x509.Certificate], names: Iterable[x509.GeneralName]
) -> str | None:
    """Return why Java rejects the CA certificates that follow a leaf with these names."""
    for root in roots:
        is_critical = any(each.critical and each.oid == ExtensionOID.NAME_CONSTRAINTS for each in root.extensions)
        if is_critical and x509.UniformResourceIdentifier("") in _subtrees(root):
            return f"{named(root)} has an empty Name Constraint for URIs, which Java cannot read"
    below, lower = 0, list(names)
    for each in path:
        if problem := _extension_problem(each) or policy_problem(each, below) or limit_problem(each, below, lower):
            return f"{named(each)} {problem}"
        if each.subject != each.issuer:
            below, lower = below + 1, [*lower, *(extension(each, x509.SubjectAlternativeName) or ())]
    return common_name_fault(path)


def common_name_fault(path: Sequence[x509.Certificate]) -> str | None:
    """Java applies DNS constraints to a common name that could be a host name, unless its certificate has a DNS name."""
    for place, each in enumerate(path):
        host = _host_in_subject(each)
        for above in path[place + 1 :] if host else ():
            limits = extension(above, x509.NameConstraints)
            if limits is not None and not permits_name(limits, x509.DNSName(host)):
                owner = above.subject.rfc4514_string()
                return (
                    f"the Name Constraints of {owner} exclude the common name {host}, which Java takes for a host name"
                )
    return None


def csr_warnings(pem: str) -> tuple[str, ...]:
    """Return what to change in the CSR of an intermediate before somebody signs it."""
    if not (host := _host_in(x509.load_pem_x509_csr(pem.encode()).subject)):
        return ()
    warning = (
        f"Java takes the common name {host} for a host name, and rejects leaves if the Name Constraints of a higher CA "
        'exclude it; a name with a space is safe: caserver connect ca csr -subject="/CN=Mesh CA"'
    )
    return (warning,)


def java_warning(fault: str) -> str:
    """Return the warning of a plan. A mesh without Java works, so the change is not refused."""
    return f"Java services reject new leaves: {fault}"


def _has_other_encoding(certificate: x509.Certificate, issuer: x509.Certificate) -> bool:
    """Java compares names as text. Our check of the signature needs equal bytes, and so does Go."""
    return certificate.issuer.public_bytes() != issuer.subject.public_bytes()


def _host_in_subject(certificate: x509.Certificate) -> str:
    names = extension(certificate, x509.SubjectAlternativeName) or ()
    if certificate.subject == certificate.issuer or any(isinstance(each, x509.DNSName) for each in names):
        return ""
    return _host_in(certificate.subject)


def _host_in(subject: x509.Name) -> str:
    common = subject.get_attributes_for_oid(NameOID.COMMON_NAME)
    return text if common and _HOST.fullmatch(text := str(common[-1].value)) else ""


def _extension_problem(authority: x509.Certificate) -> str | None:
    if unknown := sorted(set(unknown_critical_extensions(authority)) - _POLICIES):
        return f"has critical extensions that Java does not know ({', '.join(unknown)})"
    if any(each.value == "" for each in _subtrees(authority)):
        return "has an empty Name Constraint, on which Java can fail"
    return None


def _subtrees(authority: x509.Certificate) -> tuple[x509.GeneralName, ...]:
    limits = extension(authority, x509.NameConstraints)
    return () if limits is None else (*(limits.permitted_subtrees or ()), *(limits.excluded_subtrees or ()))
