"""The CAs that a TLS server names when it asks for a client certificate."""

from __future__ import annotations

from collections.abc import Iterable

from cryptography import x509

from caserver.common.text.quoting import first_few, printable
from caserver.pki.tls import extensions_of

_HEADER = 4  # bytes of a handshake message: its type and its length
_AUTHORITIES = 47  # the extension of TLS 1.3, RFC 8446 4.2.4
_SHOWN = 3  # a server with the CAs of the system names more than 100
_NAME_MAX = 200  # characters

USE_ROOTS = "if mesh clients must reach it, let it verify clients with roots.pem (in nginx: ssl_client_certificate)"


def only_other_cas(request: bytes, ours: Iterable[x509.Certificate]) -> str:
    """Return the CAs of a CertificateRequest as text; empty if it names none, or a subject or an issuer of ``ours``.

    Such a server refuses mesh clients, unless it trusts more CAs than it names.
    """
    known = {name.public_bytes() for each in ours for name in (each.subject, each.issuer)}
    try:
        names = _names(request)
    except ValueError:
        return ""
    return first_few([*map(_shown, names)], _SHOWN) if known.isdisjoint(names) else ""


def _shown(name: bytes) -> str:
    try:
        return printable(x509.Name.from_bytes(name).rfc4514_string()[:_NAME_MAX])
    except ValueError, TypeError:
        return "a CA with an unreadable name"


def _names(request: bytes) -> list[bytes]:
    """Return the names in DER. The message begins with an empty context in TLS 1.3, and with key types in TLS 1.2."""
    key_types, rest = _split(request[_HEADER:], 1)
    first, rest = _split(rest)
    listed, _ = _split(rest if key_types else extensions_of(first, 0).get(_AUTHORITIES, b""))
    names = []
    while listed:
        name, listed = _split(listed)
        names.append(name)
    return names


def _split(data: bytes, size: int = 2) -> tuple[bytes, bytes]:
    """Return a field that begins with its length in ``size`` bytes, and the data after it; ValueError if it is cut off."""
    end = size + int.from_bytes(data[:size])
    if end > len(data):
        raise ValueError("the message is cut off")
    return data[size:end], data[end:]
