"""Reads the TLS files that the settings of a client name, and makes its context from them."""

from __future__ import annotations

import ssl
from typing import TYPE_CHECKING

from caserver.client.failures import ClientError
from caserver.commands import System
from caserver.common.systems import require
from caserver.common.text.fields import Secret
from caserver.common.text.text_files import Unreadable, read_authorities, read_certificates, read_key, read_text

if TYPE_CHECKING:
    from caserver.client.client import ClientSettings

# The contents of the client's certificate, its key, and the CAs.
TLSFiles = tuple[str | None, Secret | None, tuple[str, ...]]


def tls_files(settings: ClientSettings) -> TLSFiles:
    """Read the certificate and the key of the client, and the CAs."""
    cert, key = settings.client_cert, settings.client_key
    if cert:
        require(System.UNIX, "a client certificate", ClientError)
    try:
        if cert and not key and "PRIVATE KEY-----" in read_text(cert):
            key = cert
        own = read_certificates(cert) if cert else None, read_key(key) if key else None
        cas = (*settings.ca_pems, *read_authorities(settings.ca_file, settings.ca_path)) if settings.verify else ()
    except Unreadable as exc:
        raise ClientError(f"cannot set up TLS: {exc.problem}", exc.remedy) from exc
    except ValueError as exc:  # an impossible path
        raise ClientError(f"cannot set up TLS: {exc}", "check the CA, certificate and key files") from exc
    return *own, cas


def tls_context(settings: ClientSettings, cert: str | None, key: Secret | None, cas: tuple[str, ...]) -> ssl.SSLContext:
    """Return the context for the contents of ``tls_files``; ClientError if TLS cannot use them."""
    # Imported here because it loads ssl, which a command without a call does not need.
    from caserver.pki import tls  # noqa: PLC0415

    try:
        context = tls.client_context(cert, key, ca_pems=cas, check_hostname=settings.verify, minimum=tls.TLS12)
    except (OSError, ValueError) as exc:  # ssl.SSLError is an OSError
        from caserver.pki.key_algorithm import tls_problem  # noqa: PLC0415 - only a failure needs it

        raise ClientError(
            f"cannot set up TLS: {tls_problem(key) or exc}", "check the CA, certificate and key files"
        ) from exc
    if settings.verify and not (settings.ca_file or settings.ca_path or settings.ca_pems):
        context.load_default_certs()
    if not settings.verify:
        context.verify_mode = ssl.CERT_NONE
    return context
