"""Checks of a root, or an intermediate with its chain, that an operator brings along (``RootCert`` and ``PrivateKey``).

A root that some proxy of the mesh would reject is refused, with the commands that create a good one. Sources: RFC 5280 4.2.1
and SPIFFE X509-SVID 4.
"""

from __future__ import annotations

import re
import warnings
from collections.abc import Iterable
from dataclasses import replace
from datetime import datetime

from cryptography import x509

from caserver.environment import PrivateKey
from caserver.errors import InvalidConfig
from caserver.pki.certificates import (
    LEAF_EXTENDED_KEY_USAGE,
    describe,
    extension,
    key_id,
    load_certificate,
    uri_sans,
)
from caserver.pki.chain import named, unknown_critical_extensions
from caserver.pki.dns_names import template_of
from caserver.pki.given_chain import (
    GivenChain,
    chain_problems,
    in_order,
    is_root,
    key_problem,
    read_chain,
    validity_problem,
    with_key,
)
from caserver.pki.name_constraints import permits, permits_domain
from caserver.pki.paths import has_strong_hash
from caserver.pki.spiffe import normalise_cluster_id, signing_uri
from caserver.text.fields import Fault

WITHOUT_URI = "AllowRootCertWithoutURI"

_FIELD = "RootCert"
_SERIAL_END = 1 << 159  # RFC 5280 4.1.2.2: at most 20 bytes, and the first bit is the sign
_CLUSTER_URI = re.compile(r"spiffe://([^.]+)\.consul", re.IGNORECASE)


def cluster_id_of_root(pem: str) -> str | None:
    """Return the cluster ID that the URIs of a root or a chain name; None unless there is exactly one."""
    try:
        uris = (uri for each in read_chain(pem) for uri in uri_sans(load_certificate(each)))
        (found,) = {normalise_cluster_id(match[1]) for uri in uris if (match := _CLUSTER_URI.fullmatch(uri))}
    except (InvalidConfig, ValueError):
        return None
    return found


def operator_chain(pem: str, key: PrivateKey | None) -> GivenChain:
    """Return RootCert in order; ValueError unless it leads from the key to a root. Without ``key``, the first one counts."""
    pems = read_chain(pem)
    if len(pems) == 1 and (key is None or is_root(load_certificate(pems[0]))):
        return GivenChain(pem)  # byte for byte
    public_key = (key or load_certificate(pems[0])).public_key()
    if not with_key(pems, public_key):
        raise ValueError("no certificate belongs to PrivateKey")
    return in_order(pems, public_key)


def operator_root_faults(
    pem: str, key: PrivateKey | None, *, trust_domain: str, now: datetime, leaf_ttl: int | None, needs_uri: bool = True
) -> list[Fault]:
    """Return every reason to refuse the root or the chain; an empty list accepts it.

    Without ``key``, the key is not compared. Without ``leaf_ttl`` (seconds), the validity is not checked. The remedy of the
    last fault of a root contains the commands that create an accepted one.
    """
    try:
        load_certificate(pem)
        chain = operator_chain(pem, key)
    except InvalidConfig as exc:
        faults = [Fault(_FIELD, "is not a readable certificate", "give one root certificate in PEM", exc.detail)]
    except ValueError as exc:
        return [Fault(_FIELD, str(exc), "give the certificate of the key, every CA above it, and the root")]
    else:
        certificate, uri = load_certificate(chain.signer), signing_uri(trust_domain)
        faults = [*_signer_faults(certificate), *_uri_faults(chain, uri, needs_uri=needs_uri)]
        if chain.intermediates:
            problems = chain_problems(chain, trust_domain=trust_domain, now=now, leaf_ttl=leaf_ttl)
            return _intermediate_faults(certificate, faults, problems)
        faults = [*_key_faults(certificate, key), *faults, *_root_faults(certificate, uri)]
        if leaf_ttl is not None and (problem := validity_problem(certificate, now, leaf_ttl)):
            faults.append(Fault(_FIELD, problem, "check the clocks and LeafCertTTL, or create a new one"))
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


def _signer_faults(certificate: x509.Certificate) -> list[Fault]:
    """Return the faults of any certificate that is to sign leaves."""
    faults = [*_version_faults(certificate), *_subject_faults(certificate), *_ca_faults(certificate)]
    if not key_id(certificate):
        faults.append(Fault(_FIELD, "has no Subject Key Identifier", "create it with subjectKeyIdentifier=hash"))
    return faults


def _intermediate_faults(certificate: x509.Certificate, own: list[Fault], problems: list[str]) -> list[Fault]:
    """Name the intermediate in its ``own`` faults, and add the problems of its chain."""
    if extension(certificate, x509.AuthorityKeyIdentifier) is None:  # Python 3.13 demands it
        own = [*own, Fault(_FIELD, "has no Authority Key Identifier", "create it with authorityKeyIdentifier=keyid")]
    faults = [replace(each, problem=f"{named(certificate)}: {each.problem}") for each in own]
    return [
        *faults,
        *(Fault(_FIELD, each, "have it signed as `caserver help company-chain` says") for each in problems),
    ]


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
    if problem := key_problem(certificate):
        heading = "error extracting root key info: unsupported key type" if "neither" in problem else ""
        return [Fault(_FIELD, problem, "use a key of P-256 or RSA-2048 or better", heading)]
    if key is not None and key.public_key() != certificate.public_key():
        return [Fault("PrivateKey", "does not belong to RootCert", "give the key of that root certificate")]
    return []


def _subject_faults(certificate: x509.Certificate) -> list[Fault]:
    if not certificate.subject.rdns:
        return [Fault(_FIELD, "its subject is empty", "give it a common name")]
    if certificate.subject.public_bytes() not in certificate.tbs_certificate_bytes:
        # Leaves would name another issuer than this subject, byte for byte.
        return [Fault(_FIELD, "its subject has an unusual encoding", "use a common name of letters and digits")]
    return []


def _ca_faults(certificate: x509.Certificate) -> list[Fault]:
    faults = []
    constraints = extension(certificate, x509.BasicConstraints)
    ca_remedy = "create it with basicConstraints=critical,CA:TRUE"
    if constraints is None:
        faults.append(Fault(_FIELD, "has no Basic Constraints", ca_remedy))
    elif not constraints.ca:
        faults.append(Fault(_FIELD, "is not a CA (CA:FALSE)", ca_remedy))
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


def _root_faults(certificate: x509.Certificate, uri: str) -> list[Fault]:
    faults = []
    if not has_strong_hash(certificate):
        faults.append(Fault(_FIELD, "is not signed with SHA-256, SHA-384 or SHA-512", "sign it with SHA-256"))
    elif not is_root(certificate):
        faults.append(Fault(_FIELD, "is not self-signed", "add every CA above it, and the root"))
    constraints = extension(certificate, x509.BasicConstraints)
    if constraints is not None and constraints.path_length == 0:
        problem = "limits the path length to 0, but cross-signed chains are longer"
        faults.append(Fault(_FIELD, problem, "create it without pathlen"))
    own, authority = key_id(certificate), extension(certificate, x509.AuthorityKeyIdentifier)
    if own and authority is not None and authority.key_identifier not in (None, own):
        remedy = "create it with authorityKeyIdentifier=keyid"
        faults.append(Fault(_FIELD, "its Authority Key Identifier names another key", remedy))
    if unknown := unknown_critical_extensions(certificate):
        problem = f"has critical extensions that proxies may not know ({', '.join(unknown)})"
        faults.append(Fault(_FIELD, problem, "create it without them"))
    limits = extension(certificate, x509.NameConstraints)
    if limits is not None and not permits(limits, uri):
        problem = "its Name Constraints exclude the leaves of this cluster"
        faults.append(Fault(_FIELD, problem, "create it without them"))
    return faults


def _uri_faults(chain: GivenChain, uri: str, *, needs_uri: bool) -> list[Fault]:
    """Catch a certificate that was meant for another cluster."""
    remedy = f"create it with subjectAltName=URI:{uri}"
    uris = [each for pem in (*chain.intermediates, chain.root) for each in uri_sans(load_certificate(pem))]
    for each in uris:
        if each.lower().startswith("spiffe:") and not f"{each.lower()}/".startswith(f"{uri}/"):
            return [Fault(_FIELD, f"names another trust domain, {each!r}", f"{remedy}, and no other SPIFFE ID")]
    if needs_uri and uri not in uris:
        problem = f"does not carry the URI of this cluster, {uri}"
        return [Fault(_FIELD, problem, f"{remedy}, or accept it with {WITHOUT_URI} = true")]
    return []


def dns_name_faults(pem: str, domains: Iterable[str]) -> list[Fault]:
    """Return the fault of LeafDNSNames if the name constraints of a CA exclude DNS names below ``domains``."""
    certificate = load_certificate(pem)
    limits = extension(certificate, x509.NameConstraints)
    excluded = [template_of(each) for each in domains if limits is not None and not permits_domain(limits, each)]
    if not excluded:
        return []
    name = f"the root {describe(pem).id}" if is_root(certificate) else named(certificate)
    problem = f"the Name Constraints of {name} exclude {', '.join(excluded)}"
    return [Fault("LeafDNSNames", problem, "leave these names out while this CA is in use, or have them permitted")]
