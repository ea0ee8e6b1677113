"""What Java's ``CertPathValidator`` rejects, although Go and OpenSSL accept it.

java-spiffe gives it the whole chain as one path. So the certificates beyond the nearest root count, too. Java reads the
constraints of a root only in its cross-signed certificate.

Step 3 of a rotation: prepare the new root.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from datetime import datetime
from ipaddress import ip_address
from itertools import pairwise

from cryptography import x509
from cryptography.x509.oid import ExtensionOID, NameOID

from caserver.pki.certificates import extension, load_certificate, with_name
from caserver.pki.chain import leads_to, named, time_fault, unknown_critical_extensions
from caserver.pki.name_constraints import permits_name, shown, subtrees
from caserver.pki.paths import limit_problems, policy_problem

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
    if fault := next(reading_faults((*roots, *path)), None):
        return fault
    below, lower = 0, list(names)
    for each in path:
        problems = (_extension_problem(each), policy_problem(each, below), *limit_problems(each, below, lower))
        if problem := next(filter(None, problems), None):
            return f"{named(each)} {problem}"
        if each.subject != each.issuer:
            own = (x509.DirectoryName(each.subject), *(extension(each, x509.SubjectAlternativeName) or ()))
            below, lower = below + 1, [*lower, *own]
    return common_name_fault(path)


def reading_faults(authorities: Iterable[x509.Certificate]) -> Iterator[str]:
    """Name each constraint for which Java cannot load a certificate. It ignores an extension that is not critical."""
    for authority in authorities:
        critical = (each.value for each in authority.extensions if each.critical)
        for name in subtrees(next((each for each in critical if isinstance(each, x509.NameConstraints)), None)):
            if isinstance(name, x509.UniformResourceIdentifier) and not _HOST.fullmatch(name.value.removeprefix(".")):
                yield f"{named(authority)} has the Name Constraint {shown(name)}, but Java reads only a bare host name"


def common_name_fault(path: Sequence[x509.Certificate]) -> str | None:
    """Java applies constraints to a common name that could be a host, unless its certificate has such a name."""
    for place, each in enumerate(path):
        host = _host_in_subject(each) if each.subject != each.issuer else None
        for above in path[place + 1 :]:
            limits = extension(above, x509.NameConstraints)
            if host is not None and limits is not None and not permits_name(limits, host):
                owner = above.subject.rfc4514_string()
                return (
                    f"the Name Constraints of {owner} exclude the common name {host.value}, which Java takes for a "
                    "host name"
                )
    return None


def for_cross_signing(root_pem: str, above: Iterable[str]) -> str:
    """Return the model for the cross-signed copy of a root, which will stand below the certificates ``above``.

    The name of a generated root looks like a host name, as in Consul. Where DNS constraints exclude it, the model gets
    a DNS name that they permit, because Java then ignores the common name. Its signature means nothing.
    """
    root = load_certificate(root_pem)
    found = (extension(load_certificate(each), x509.NameConstraints) for each in (*above, root_pem))
    limits, host = [each for each in found if each is not None], _host_in_subject(root)
    if not isinstance(host, x509.DNSName) or all(permits_name(each, host) for each in limits):
        return root_pem
    domains = [name.value for each in limits for name in each.permitted_subtrees or () if type(name) is x509.DNSName]
    for text in (f"cross-signed-root.{each.removeprefix('.')}" for each in (*domains, "invalid")):
        if _HOST.fullmatch(text) and all(permits_name(each, x509.DNSName(text)) for each in limits):
            return with_name(root_pem, x509.DNSName(text))
    return root_pem


def csr_warnings(pem: str) -> tuple[str, ...]:
    """Return what to change in the CSR of an intermediate before somebody signs it."""
    if (host := _host_in(x509.load_pem_x509_csr(pem.encode()).subject)) is None:
        return ()
    warning = (
        f"Java takes the common name {host.value} for a host name, and rejects leaves if the Name Constraints of a "
        'higher CA exclude it; a name with a space is safe: caserver connect ca csr -subject="/CN=Mesh CA"'
    )
    return (warning,)


def java_warning(fault: str) -> str:
    """Return the warning of a plan. A mesh without Java works, so the change is not refused."""
    return f"Java services reject new leaves: {fault}"


def _has_other_encoding(certificate: x509.Certificate, issuer: x509.Certificate) -> bool:
    """Java compares names as text. Our check of the signature needs equal bytes, and so does Go."""
    return certificate.issuer.public_bytes() != issuer.subject.public_bytes()


def _host_in_subject(certificate: x509.Certificate) -> x509.GeneralName | None:
    host, names = _host_in(certificate.subject), extension(certificate, x509.SubjectAlternativeName) or ()
    return None if any(type(each) is type(host) for each in names) else host


def _host_in(subject: x509.Name) -> x509.GeneralName | None:
    common = subject.get_attributes_for_oid(NameOID.COMMON_NAME)
    text = str(common[-1].value) if common else ""
    try:
        return x509.IPAddress(ip_address(text))
    except ValueError:
        return x509.DNSName(text) if _HOST.fullmatch(text) else None


def _extension_problem(authority: x509.Certificate) -> str | None:
    if unknown := sorted(set(unknown_critical_extensions(authority)) - _POLICIES):
        return f"has critical extensions that Java does not know ({', '.join(unknown)})"
    if any(each.value == "" for each in subtrees(extension(authority, x509.NameConstraints))):
        return "has an empty Name Constraint, on which Java can fail"
    return None
