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

from caserver.config.tls_settings import TLSFiles
from caserver.errors import InvalidConfig
from caserver.fields import Fault, Secret, fault_text
from caserver.pki.certificates import extension
from caserver.pki.keys import public_key_der
from caserver.pki.tls import TLS12, TLS13, server_context
from caserver.text_files import Unreadable, read_certificates, read_directory, read_key

_VERSIONS = {"tls12": TLS12, "tls13": TLS13}


def context_of_files(files: TLSFiles) -> ssl.SSLContext:
    """Create the TLS context of the listener; InvalidConfig with one line for each unusable file."""
    faults: list[Fault] = []
    chain = _read("cert_file", files.cert_file, read_certificates, faults)
    key = _read("key_file", files.key_file, lambda path: read_key(path).reveal(), faults)
    authorities = _authorities(files, faults)
    if not faults:
        faults += _pair_faults(files, chain, key)
    if faults:
        raise InvalidConfig(fault_text(faults))
    try:
        context = server_context(
            chain,
            Secret(key),
            ca_pems=authorities if files.verify_incoming else (),
            require_client=files.verify_incoming,
            minimum=_VERSIONS[files.min_version],
        )
        if files.cipher_suites:
            context.set_ciphers(":".join(files.cipher_suites))
    except (ssl.SSLError, ValueError) as exc:
        reason = getattr(exc, "reason", None) or exc
        raise InvalidConfig(f"cert_file: cannot use {files.cert_file} and {files.key_file}: {reason}") from exc
    if not files.prefer_server_ciphers:
        context.options &= ~ssl.OP_CIPHER_SERVER_PREFERENCE
    return context


def names_and_validity(files: TLSFiles) -> tuple[tuple[str, ...], tuple[datetime, datetime]]:
    """Return the DNS names, NotBefore and NotAfter of the certificate that ``context_of_files`` has accepted."""
    certificate = x509.load_pem_x509_certificate(read_certificates(files.cert_file).encode())
    names = extension(certificate, x509.SubjectAlternativeName) or x509.SubjectAlternativeName([])
    validity = certificate.not_valid_before_utc, certificate.not_valid_after_utc
    return tuple(names.get_values_for_type(x509.DNSName)), validity


def _authorities(files: TLSFiles, faults: list[Fault]) -> list[str]:
    """Read the CA certificates for client certificates, one PEM text for each setting."""
    texts = []
    for name, path, read in (("ca_file", files.ca_file, read_certificates), ("ca_path", files.ca_path, read_directory)):
        if path is not None and (text := _read(name, path, read, faults)):
            texts.append(text)
            if _first_public_key(text) is None:
                faults.append(Fault(name, f"{path} contains an unreadable certificate", "give CA certificates in PEM"))
    if files.verify_incoming and not texts and not faults:
        name = "ca_path" if files.ca_path is not None else "ca_file"
        faults.append(Fault(name, "contains no CA certificate, but verify_incoming needs one", "add one in PEM"))
    return texts


def _read(name: str, path: Path, read: Callable[[Path], str], faults: list[Fault]) -> str:
    try:
        return read(path)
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
    except (ValueError, UnsupportedAlgorithm):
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
        return public_key_der(x509.load_pem_x509_certificates(pem.encode())[0].public_key())
    except (ValueError, UnsupportedAlgorithm):
        return None
