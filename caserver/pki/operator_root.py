"""Checks of a root certificate that an operator brings along (``RootCert`` and ``PrivateKey``).

A root that some proxy of the mesh would reject is refused, with the commands that create a good one. Sources: RFC 5280 4.2.1
and SPIFFE X509-SVID 4.
"""

from __future__ import annotations

import re
import warnings
from collections.abc import Iterable
from dataclasses import replace
from datetime import datetime, timedelta

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm

from caserver.environment import PrivateKey
from caserver.errors import InvalidConfig
from caserver.fields import Fault, format_go_duration
from caserver.pem import blocks, has_certificate
from caserver.pki import keys
from caserver.pki.certificates import (
    LEAF_EXTENDED_KEY_USAGE,
    describe,
    extension,
    format_time,
    is_issued_by,
    key_id,
    load_certificate,
    public_key_der,
    uri_sans,
)
from caserver.pki.chain import unknown_critical_extensions
from caserver.pki.dns_names import template_of
from caserver.pki.name_constraints import permits, permits_domain
from caserver.pki.paths import has_strong_hash
from caserver.pki.spiffe import normalise_cluster_id, signing_uri

_FIELD = "RootCert"
_SERIAL_END = 1 << 159  # RFC 5280 4.1.2.2: at most 20 bytes, and the first bit is the sign
_CLUSTER_URI = re.compile(r"spiffe://([^.]+)\.consul", re.IGNORECASE)


def cluster_id_of_root(pem: str) -> str | None:
    """Return the cluster ID in the only URI of a root certificate, or None."""
    try:
        uris = uri_sans(load_certificate(pem))
        named = _CLUSTER_URI.fullmatch(uris[0]) if len(uris) == 1 else None
        return None if named is None else normalise_cluster_id(named[1])
    except (InvalidConfig, ValueError):
        return None


def operator_root_faults(
    pem: str, key: PrivateKey | None, *, trust_domain: str, now: datetime, leaf_ttl: int | None
) -> list[Fault]:
    """Return every reason to refuse the root; an empty list accepts it.

    Without ``key``, the key is not compared. Without ``leaf_ttl`` (seconds), the validity is not checked. The remedy of the
    last fault contains the commands that create an accepted root.
    """
    faults = _faults(pem, key, trust_domain=trust_domain, now=now, leaf_ttl=leaf_ttl)
    if faults:
        last = faults[-1]
        guide = (
            "these commands create an accepted key and root (to keep the key in root.key, omit the first one; then set "
            f"PrivateKey to root.key and RootCert to root.crt):\n{_commands(trust_domain, now)}"
        )
        faults[-1] = replace(last, remedy=f"{last.remedy}; {guide}")
    return faults


def _commands(trust_domain: str, now: datetime) -> str:
    # No openssl.cnf is read. The time in the name keeps two such roots apart: verifiers look for an issuer by its name.
    return (
        "openssl genpkey -algorithm EC -pkeyopt ec_paramgen_curve:P-256 -out root.key\n"
        "openssl req -x509 -new -config /dev/null -key root.key -sha256 -days 3650"
        f' -subj "/CN=Connect CA Root {now:%Y%m%d%H%M%S}"'
        ' -addext "basicConstraints=critical,CA:TRUE"'
        ' -addext "keyUsage=critical,digitalSignature,keyCertSign,cRLSign"'
        ' -addext "subjectKeyIdentifier=hash"'
        f' -addext "subjectAltName=URI:{signing_uri(trust_domain)}"'
        " -out root.crt"
    )


def _faults(pem: str, key: PrivateKey | None, *, trust_domain: str, now: datetime, leaf_ttl: int | None) -> list[Fault]:
    try:
        certificate = load_certificate(pem)
    except InvalidConfig as exc:
        return [Fault(_FIELD, "is not a readable certificate", "give one root certificate in PEM", exc.detail)]
    return [
        *_pem_faults(pem),
        *_version_faults(certificate),
        *_key_faults(certificate, key),
        *_signature_faults(certificate),
        *_ca_faults(certificate),
        *_extension_faults(certificate),
        *_name_faults(certificate, signing_uri(trust_domain)),
        *([] if leaf_ttl is None else validity_faults(certificate, now, leaf_ttl)),
    ]


def _pem_faults(pem: str) -> list[Fault]:
    count = len(blocks(pem)) if has_certificate(pem) else 0
    return [Fault(_FIELD, f"holds {count} PEM blocks", "give only the root certificate")] if count != 1 else []


def _version_faults(certificate: x509.Certificate) -> list[Fault]:
    faults = []
    if certificate.version is not x509.Version.v3:
        faults.append(Fault(_FIELD, "has X.509 version 1, which has no extensions", "create it with version 3"))
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")  # about the serial number that is checked here
        serial = certificate.serial_number
    if not 0 < serial < _SERIAL_END:
        faults.append(Fault(_FIELD, "its serial number is not positive or has more than 20 bytes", "use another one"))
    return faults


def _key_faults(certificate: x509.Certificate, key: PrivateKey | None) -> list[Fault]:
    try:
        keys.key_info(certificate.public_key())
    except (InvalidConfig, ValueError, UnsupportedAlgorithm):
        heading = "error extracting root key info: unsupported key type"
        return [Fault(_FIELD, "its key is neither EC nor RSA", "create a root with an EC or RSA key", heading)]
    fault = keys.public_key_fault(certificate.public_key())
    if fault is not None:
        return [Fault(_FIELD, f"its key is refused: {fault}", "use a key of P-256 or RSA-2048 or better")]
    if key is not None and keys.public_key_der(key.public_key()) != public_key_der(certificate):
        return [Fault("PrivateKey", "does not belong to RootCert", "give the key of that root certificate")]
    return []


def _signature_faults(certificate: x509.Certificate) -> list[Fault]:
    if not certificate.subject.rdns:
        return [Fault(_FIELD, "its subject is empty", "give the root a common name")]
    if certificate.subject.public_bytes() not in certificate.tbs_certificate_bytes:
        # Leaves would name another issuer than this subject, byte for byte.
        return [Fault(_FIELD, "its subject has an unusual encoding", "use a common name of letters and digits")]
    if not has_strong_hash(certificate):
        return [Fault(_FIELD, "is not signed with SHA-256, SHA-384 or SHA-512", "sign it with SHA-256")]
    if not is_issued_by(certificate, certificate):
        return [Fault(_FIELD, "is not self-signed", "give a root, not an intermediate certificate")]
    return []


def _ca_faults(certificate: x509.Certificate) -> list[Fault]:
    faults = []
    constraints = extension(certificate, x509.BasicConstraints)
    ca_remedy = "create it with basicConstraints=critical,CA:TRUE"
    if constraints is None:
        faults.append(Fault(_FIELD, "has no Basic Constraints", ca_remedy))
    elif not constraints.ca:
        faults.append(Fault(_FIELD, "is not a CA (CA:FALSE)", ca_remedy))
    elif constraints.path_length is not None:
        problem = f"limits the path length to {constraints.path_length}, but cross-signed chains are longer"
        faults.append(Fault(_FIELD, problem, "create it without pathlen"))
    elif not certificate.extensions.get_extension_for_class(x509.BasicConstraints).critical:
        faults.append(Fault(_FIELD, "its Basic Constraints are not critical", ca_remedy))
    usage = extension(certificate, x509.KeyUsage)
    if usage is None or not usage.key_cert_sign:
        problem = "has no Key Usage" if usage is None else "its Key Usage lacks keyCertSign"
        faults.append(Fault(_FIELD, problem, "create it with keyUsage=critical,keyCertSign,cRLSign"))
    purposes = extension(certificate, x509.ExtendedKeyUsage)
    if purposes is not None and not set(LEAF_EXTENDED_KEY_USAGE) <= set(purposes):
        faults.append(Fault(_FIELD, "its Extended Key Usage lacks clientAuth or serverAuth", "create it without one"))
    return faults


def _extension_faults(certificate: x509.Certificate) -> list[Fault]:
    faults = []
    own = key_id(certificate)
    if not own:
        faults.append(Fault(_FIELD, "has no Subject Key Identifier", "create it with subjectKeyIdentifier=hash"))
    authority = extension(certificate, x509.AuthorityKeyIdentifier)
    if own and authority is not None and authority.key_identifier not in (None, own):
        remedy = "create it with authorityKeyIdentifier=keyid"
        faults.append(Fault(_FIELD, "its Authority Key Identifier names another key", remedy))
    unknown = unknown_critical_extensions(certificate)
    if unknown:
        problem = f"has critical extensions that proxies may not know ({', '.join(unknown)})"
        faults.append(Fault(_FIELD, problem, "create it without them"))
    return faults


def _name_faults(certificate: x509.Certificate, uri: str) -> list[Fault]:
    remedy = f"create it with subjectAltName=URI:{uri}"
    names = extension(certificate, x509.SubjectAlternativeName)
    if names is None:
        return [Fault(_FIELD, f"does not carry the URI of this cluster, {uri}", remedy)]
    faults = []
    uris = uri_sans(certificate)
    if uris != (uri,):
        given = ", ".join(repr(each) for each in uris) or "none"
        faults.append(Fault(_FIELD, f"its URI names are {given}; the only one must be {uri}", remedy))
    if len(list(names)) > len(uris):
        faults.append(Fault(_FIELD, "has other names than the URI of the cluster", f"{remedy} only"))
    limits = extension(certificate, x509.NameConstraints)
    if limits is not None and not permits(limits, uri):
        faults.append(
            Fault(_FIELD, "its Name Constraints exclude the leaves of this cluster", "create it without them")
        )
    return faults


def dns_name_faults(pem: str, domains: Iterable[str]) -> list[Fault]:
    """Return the fault of LeafDNSNames if the name constraints of a root exclude DNS names below ``domains``."""
    limits = extension(load_certificate(pem), x509.NameConstraints)
    excluded = [template_of(each) for each in domains if limits is not None and not permits_domain(limits, each)]
    if not excluded:
        return []
    problem = f"the Name Constraints of the root {describe(pem).id} exclude {', '.join(excluded)}"
    return [Fault("LeafDNSNames", problem, "leave them out as long as this root is listed")]


def validity_faults(certificate: x509.Certificate, now: datetime, leaf_ttl: int) -> list[Fault]:
    """Return why a root cannot issue leaves that live for ``leaf_ttl`` seconds."""
    starts, ends = certificate.not_valid_before_utc, certificate.not_valid_after_utc
    if starts > now:
        problem = f"is not valid before {format_time(starts)}, and now is {format_time(now)}"
        return [Fault(_FIELD, problem, "check the clocks")]
    if ends <= now:
        return [Fault(_FIELD, f"expired at {format_time(ends)}", "create a new one")]
    if ends < now + timedelta(seconds=leaf_ttl):
        problem = f"expires at {format_time(ends)}, before a leaf of {format_go_duration(leaf_ttl)} that is issued now"
        return [Fault(_FIELD, problem, "create one with a longer validity, or shorten LeafCertTTL")]
    return []
