"""Read the certificate files for the connection to Vault, and create the TLS context."""

from __future__ import annotations

import ssl
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from caserver.common.text import text_files
from caserver.common.text.fields import Secret
from caserver.errors import InvalidConfig
from caserver.pki.key_algorithm import tls_problem
from caserver.pki.tls import backend_context
from caserver.remedies import outside
from caserver.server.providers.vault.endpoint import VaultServer


@dataclass(frozen=True, slots=True)
class Certificates:
    """Contents of the files, PEM."""

    authorities: tuple[str, ...] = field(default=(), repr=False)  # empty: the CA certificates of the system
    certificate: str | None = field(default=None, repr=False)
    key: Secret | None = None


def read_certificates(endpoint: VaultServer) -> Certificates:
    """Read the files of the endpoint; InvalidConfig names a file that is not readable."""
    ca_file, ca_path, cert_file, key_file = endpoint.ca_file, endpoint.ca_path, endpoint.cert_file, endpoint.key_file
    with _setting("CAFile"):
        authorities = (*filter(None, [endpoint.ca_cert]), *text_files.read_authorities(ca_file, None))
    with _setting("CAPath"):
        authorities = (*authorities, *text_files.read_authorities(None, ca_path))
    with _setting("CertFile"):
        certificate = None if cert_file is None else text_files.read_certificates(cert_file)
    with _setting("KeyFile"):
        return Certificates(authorities, certificate, None if key_file is None else text_files.read_key(key_file))


def tls_context(certificates: Certificates, *, verify: bool) -> ssl.SSLContext:
    """Create the TLS context; InvalidConfig if a file is not PEM or the key does not match the certificate."""
    try:
        return backend_context(
            ca_pems=certificates.authorities,
            cert_chain_pem=certificates.certificate,
            key_pem=certificates.key,
            verify=verify,
        )
    except ssl.SSLError, ValueError:
        if problem := tls_problem(certificates.key):
            raise InvalidConfig(f"KeyFile: {problem}") from None
        raise InvalidConfig(
            "CAFile, CAPath, CACert, CertFile, KeyFile: one is not PEM, or the key does not match the certificate"
        ).with_remedy(outside("correct the TLS files for Vault")) from None


def read_text(path: Path, key: str) -> str:
    """Read the file that the setting ``key`` names; InvalidConfig if it is not readable text."""
    with _setting(key):
        return text_files.read_text(path)


@contextmanager
def _setting(key: str) -> Iterator[None]:
    try:
        yield
    except text_files.Unreadable as exc:
        raise InvalidConfig(f"{key}: {exc.problem}").with_remedy(outside(exc.remedy)) from exc
