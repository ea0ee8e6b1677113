"""Checks of a root, or an intermediate with its chain, that an operator brings along (``RootCert`` and ``PrivateKey``).

A root that some proxy of the mesh would reject is refused, with the commands that create a good one. Sources: RFC 5280 4.2.1
and SPIFFE X509-SVID 4.
"""

from __future__ import annotations

import re
import warnings
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from datetime import datetime

from cryptography import x509

from caserver.common.key_types import PrivateKey
from caserver.common.text.fields import Fault
from caserver.common.text.forms import WrongForm
from caserver.errors import InvalidConfig
from caserver.pki.certificates import (
    LEAF_EXTENDED_KEY_USAGE,
    describe,
    extension,
    key_id,
    load_certificate,
    path_length_limit,
    uri_sans,
)
from caserver.pki.chain import named, unknown_critical_extensions
from caserver.pki.dns_names import template_of
from caserver.pki.extension_lists import extensions
from caserver.pki.given_chain import (
    GivenChain,
    UnreadablePart,
    chain_problems,
    has_classical_key,
    in_order,
    is_root,
    key_problem,
    key_usage_fault,
    names_issuer_serial,
    read_chain,
    strict_warnings,
    validity_problem,
    with_key,
)
from caserver.pki.java_paths import planned_warnings
from caserver.pki.name_constraints import (
    directory_names,
    exclusion,
    form_problems,
    is_readable,
    permits_domain,
    permits_name,
    readable_limits,
    shown,
)
from caserver.pki.paths import has_strong_hash, oid_problems
from caserver.pki.spiffe import normalise_cluster_id, signing_uri

WITHOUT_URI = "AllowRootCertWithoutURI"

_FIELD = "RootCert"
_SERIAL_END = 1 << 159  # RFC 5280 4.1.2.2: at most 20 bytes, and the first bit is the sign
_CLUSTER_URI = re.compile(r"spiffe://([^.]+)\.consul", re.IGNORECASE)


def cluster_id_of_root(pem: str) -> str | None:
    """Return the cluster ID that the URIs of a root or a chain name; None unless there is exactly one."""
    try:
        uris = (uri for each in read_chain(pem) for uri in uri_sans(load_certificate(each)))
        (found,) = {normalise_cluster_id(match[1]) for uri in uris if (match := _CLUSTER_URI.fullmatch(uri))}
    except InvalidConfig, ValueError:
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
    pem: str,
    key: PrivateKey | None,
    *,
    trust_domain: str,
    now: datetime,
    leaf_ttl: int | None,
    needs_uri: bool = True,
    domains: Sequence[str] = (),
    with_commands: bool = True,
) -> list[Fault]:
    """Return every reason to refuse the root or the chain; an empty list accepts it.

    Without ``key``, the key is not compared. Without ``leaf_ttl`` (seconds), the validity is not checked. A chain must
    permit the ``domains`` of LeafDNSNames. ``with_commands`` ends the faults of a root with the commands that create an
    accepted one, and its key in a file.
    """
    try:
        load_certificate(pem)
        chain = operator_chain(pem, key)
    except InvalidConfig as exc:
        faults = [Fault(_FIELD, "is not a readable certificate", _reading_remedy(pem), exc.detail)]
    except ValueError as exc:
        remedy = (
            ""
            if isinstance(exc, UnreadablePart)
            else "give the certificate of the key, every CA above it, and the root"
        )
        return [Fault(_FIELD, str(exc), remedy)]
    else:
        certificate, uri = load_certificate(chain.signer), signing_uri(trust_domain)
        faults = [*_signer_faults(certificate), *_uri_faults(chain, uri, needs_uri=needs_uri)]
        if chain.intermediates:
            problems = chain_problems(chain, trust_domain=trust_domain, now=now, leaf_ttl=leaf_ttl)
            return _chain_faults(chain, faults, problems, domains)
        faults = [*_key_faults(certificate, key), *_ca_faults(certificate), *faults, *_root_faults(certificate, uri)]
        if leaf_ttl is not None and (problem := validity_problem(certificate, now, leaf_ttl)):
            faults.append(Fault(_FIELD, problem, "check the clocks and LeafCertTTL, or create a new one"))
    if faults and with_commands:
        last = faults[-1]
        guide = (
            "these commands create an accepted key and root (to keep the key in root.key, omit the first one; then set "
            f"PrivateKey to root.key and RootCert to root.crt):\n{_commands(trust_domain, now)}"
        )
        faults[-1] = replace(last, remedy=f"{last.remedy}; {guide}")
    return faults


def _reading_remedy(pem: str) -> str:
    try:
        read_chain(pem)
    except ValueError as exc:
        if isinstance(exc, UnreadablePart):
            return "use another one"
        if isinstance(exc, WrongForm):
            return str(exc)
    return "give one root certificate in PEM"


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
    faults = [*_version_faults(certificate), *_subject_faults(certificate)]
    if not key_id(certificate):
        faults.append(Fault(_FIELD, "has no Subject Key Identifier", "create it with subjectKeyIdentifier=hash"))
    return faults


def _chain_faults(chain: GivenChain, own: list[Fault], problems: list[str], domains: Sequence[str]) -> list[Fault]:
    """Name the intermediate in its ``own`` faults, and add those of its chain.

    The next signature may take weeks. So a refusal also names what a later step would refuse, or warn of.
    """
    faults = [replace(each, problem=f"{named(load_certificate(chain.signer))}: {each.problem}") for each in own]
    faults += [Fault(_FIELD, each) for each in problems]
    if no_usage := key_usage_fault(load_certificate(chain.signer)):
        faults.append(Fault(_FIELD, no_usage, "create it with keyUsage=critical,keyCertSign,cRLSign"))
    for pem in (*chain.intermediates, chain.root):
        if readable_limits(load_certificate(pem)) is not None:
            faults += dns_name_faults(pem, domains)
    if not faults:
        return []
    if problems:
        faults.append(Fault(_FIELD, "have the chain corrected as `caserver help company-chain` says"))
    notes = (each for each in _advice(chain) if each != no_usage)
    return [*faults, *(Fault(_FIELD, f"note for the next signature: {each}") for each in notes)]


def _advice(chain: GivenChain) -> Iterator[str]:
    if names_issuer_serial(highest := chain.intermediates[-1]):
        yield (
            f"{named(load_certificate(highest))} names the serial number of its issuer, which is refused while a former "
            "root cross-signs; use authorityKeyIdentifier=keyid, without issuer:always"
        )
    for below, pem in enumerate((*chain.intermediates, chain.root)):
        if path_length_limit(pem) == below:
            yield f"the path length of {named(load_certificate(pem))} leaves no room to cross-sign another root"
    yield from strict_warnings(chain.intermediates, chain.root)
    yield from planned_warnings(chain.intermediates, chain.root)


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
        heading = "" if has_classical_key(certificate) else "error extracting root key info: unsupported key type"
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
    elif not extensions(certificate).get_extension_for_class(x509.BasicConstraints).critical:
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
    faults = [Fault(_FIELD, each, "create it without that") for each in oid_problems(certificate)]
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
    return [
        *faults,
        *(Fault(_FIELD, each, "create it without them") for each in _constraint_problems(certificate, uri)),
    ]


def _constraint_problems(root: x509.Certificate, uri: str) -> list[str]:
    limits, name = extension(root, x509.NameConstraints), x509.UniformResourceIdentifier(uri)
    if limits is None:
        return []
    found = [f"has the Name Constraint {shown(each)}, which not all proxies know" for each in directory_names(limits)]
    if not is_readable(limits):
        return [*found, *form_problems(limits, critical=False)]
    return found if permits_name(limits, name) else [*found, exclusion(limits, name)]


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
