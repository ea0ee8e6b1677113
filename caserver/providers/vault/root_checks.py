"""Check whether an existing root at ``RootPKIPath`` can be the root of this cluster."""

from __future__ import annotations

from datetime import datetime

from cryptography import x509

from caserver.errors import InvalidConfig
from caserver.fields import Fault, format_go_duration
from caserver.pki.certificates import describe, extension, format_time, is_issued_by, load_certificate
from caserver.pki.name_constraints import permits
from caserver.pki.operator_root import validity_faults
from caserver.pki.spiffe import signing_uri
from caserver.state.model import Effective

_OTHER_ROOT = "set a path with another root, or an empty path to have a root generated"


def root_faults(pem: str, *, where: str, trust_domain: str, effective: Effective, now: datetime) -> list[Fault]:
    """Return every reason why leaves under the root at the path ``where`` would not verify."""
    try:
        describe(pem)
    except InvalidConfig as exc:
        problems = [f"the certificate is not supported ({exc.detail})"]
    else:
        certificate = load_certificate(pem)
        validity = [fault.problem for fault in validity_faults(certificate, now, effective.leaf_ttl)]
        problems = [*_ca_problems(certificate, trust_domain), *validity]
    return [Fault("RootPKIPath", f"{where} cannot be the root: {problem}", _OTHER_ROOT) for problem in problems]


def _ca_problems(certificate: x509.Certificate, trust_domain: str) -> list[str]:
    constraints = extension(certificate, x509.BasicConstraints)
    usage = extension(certificate, x509.KeyUsage)
    if constraints is None or not constraints.ca:
        return ["the certificate is not a CA"]
    problems = []
    if not is_issued_by(certificate, certificate):
        problems.append(f"it is an intermediate CA issued by {certificate.issuer.rfc4514_string()}")
    if constraints.path_length == 0:
        problems.append("it cannot sign an intermediate (path length 0)")
    if usage is not None and not usage.key_cert_sign:
        problems.append("its Key Usage lacks keyCertSign")
    limits = extension(certificate, x509.NameConstraints)
    if limits is not None and not permits(limits, signing_uri(trust_domain)):
        problems.append("its Name Constraints exclude the leaves of this cluster")
    return problems


def expiry_warnings(pem: str, *, where: str, effective: Effective, now: datetime) -> tuple[str, ...]:
    """Warn if the root expires before an intermediate with the configured validity."""
    ends = load_certificate(pem).not_valid_after_utc
    if (ends - now).total_seconds() >= effective.intermediate_ttl:
        return ()
    ttl = format_go_duration(effective.intermediate_ttl)
    return (f"the root at {where} expires at {format_time(ends)}, so intermediates live shorter than {ttl}",)
