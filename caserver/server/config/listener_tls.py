"""Read the certificate, key and CA files of the HTTPS listener, and create its TLS context.

Every file that cannot be used is reported at once, with the setting that names it.
"""

from __future__ import annotations

import ssl
from collections.abc import Callable
from datetime import datetime
from pathlib import Path

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.serialization import load_pem_private_key
from msgspec import Struct

from caserver.common.text.fields import Fault, FaultyConfig, Secret
from caserver.common.text.text_files import Unreadable, read_certificates, read_directory, read_key
from caserver.pki.certificates import extension, read_all
from caserver.pki.key_algorithm import mldsa_bits, names_other_algorithm, tls_problem
from caserver.pki.keys import public_key_der
from caserver.pki.tls import TLS12, TLS13, server_context
from caserver.server.config.tls_settings import TLSFiles

_VERSIONS = {"tls12": TLS12, "tls13": TLS13}


class Certificate(Struct, frozen=True):
    """The certificate of the listener, in its TLS context."""

    context: ssl.SSLContext
    names: tuple[str, ...]  # DNS names
    validity: tuple[datetime, datetime]  # NotBefore and NotAfter
    client_cas: tuple[str, ...]  # PEM


def check_files(files: TLSFiles) -> None:
    """Raise FaultyConfig with one fault for each unusable file."""
    faults: list[Fault] = []
    if files.cert_file is None:
        _authorities(files, faults)
    else:
        read_certificate(files)
    if faults:
        raise FaultyConfig(faults)


def read_certificate(
    files: TLSFiles, issued: tuple[str, Secret] | None = None, client_cas: tuple[str, ...] = ()
) -> Certificate:
    """Create the TLS context; FaultyConfig as above. An ``issued`` pair and ``client_cas`` replace their files."""
    faults: list[Fault] = []
    chain, key = issued or (
        _read("cert_file", files.cert_file, read_certificates, faults),
        Secret(_read("key_file", files.key_file, lambda path: read_key(path).reveal(), faults)),
    )
    # A file without effect must not stop a renewal.
    authorities = client_cas or tuple(_authorities(files, faults) if files.verify_incoming or not issued else ())
    if not faults:
        faults += _pair_faults(files, chain, key.reveal())
    if faults:
        raise FaultyConfig(faults)
    try:
        context = server_context(
            chain,
            key,
            ca_pems=authorities if files.verify_incoming else (),
            require_client=files.verify_incoming,
            minimum=_VERSIONS[files.min_version],
        )
        if files.cipher_suites:
            context.set_ciphers(":".join(files.cipher_suites))
        leaf = x509.load_pem_x509_certificate(chain.encode())
        names = extension(leaf, x509.SubjectAlternativeName) or ()
    except (ssl.SSLError, ValueError) as exc:
        reason = tls_problem(key) or getattr(exc, "reason", None) or exc
        raise FaultyConfig(
            [Fault("cert_file", f"cannot use {files.cert_file} and {files.key_file}: {reason}")]
        ) from exc
    if not files.prefer_server_ciphers:
        context.options &= ~ssl.OP_CIPHER_SERVER_PREFERENCE
    validity = leaf.not_valid_before_utc, leaf.not_valid_after_utc
    dns_names = tuple(each.value for each in names if isinstance(each, x509.DNSName))
    return Certificate(context, dns_names, validity, authorities)


def _authorities(files: TLSFiles, faults: list[Fault]) -> list[str]:
    """Read the CA certificates for client certificates, one PEM text for each setting."""
    texts = []
    for name, path, read in (("ca_file", files.ca_file, read_certificates), ("ca_path", files.ca_path, read_directory)):
        if text := _read(name, path, read, faults):
            texts.append(text)
            if _first_public_key(text) is None:
                faults.append(Fault(name, f"{path} contains an unreadable certificate", "give CA certificates in PEM"))
    if files.verify_incoming and not texts and not faults:
        name = "ca_path" if files.ca_path is not None else "ca_file"
        faults.append(Fault(name, "contains no CA certificate, but verify_incoming needs one", "add one in PEM"))
    return texts


def _read(name: str, path: Path | None, read: Callable[[Path], str], faults: list[Fault]) -> str:
    try:
        return read(path) if path else ""
    except Unreadable as exc:
        faults.append(Fault(name, exc.problem, exc.remedy))
        return ""


def _pair_faults(files: TLSFiles, chain: str, key: str) -> list[Fault]:
    faults = []
    certified = _first_public_key(chain)
    if certified is None:
        problem = f"{files.cert_file} contains no readable certificate"
        faults.append(Fault("cert_file", problem, "give the certificate of the server in PEM, then its chain"))
    try:
        held = public_key_der(load_pem_private_key(key.encode(), password=None).public_key())
    except (ValueError, UnsupportedAlgorithm) as exc:
        if mldsa_bits(Secret(key)):  # OpenSSL reads more forms, and compares the key with the certificate
            return faults
        if isinstance(exc, UnsupportedAlgorithm) or names_other_algorithm(Secret(key)):
            remedy = "get a certificate for an EC (P-256, P-384, P-521) or RSA key"
            return [Fault("key_file", f"{files.key_file} has an unsupported key type", remedy)]
        problem = f"{files.key_file} contains no readable private key"
        return [*faults, Fault("key_file", problem, "give the key of the certificate in PEM")]
    if certified is not None and certified != held:
        problem = f"the key in {files.key_file} does not match the first certificate in {files.cert_file}"
        remedy = "give the key of the server's certificate, and put that certificate first"
        return [Fault("key_file", problem, remedy)]
    return faults


def _first_public_key(pem: str) -> bytes | None:
    """Return the key of the first certificate as DER; None if a certificate is not readable or there is none."""
    try:
        return public_key_der(read_all(pem)[0].public_key())
    except ValueError, UnsupportedAlgorithm:
        return None
