"""Create TLS contexts. Only this module does, so it sets the minimum version and the ciphers for the whole program.

The ssl module loads keys only from paths. They go into an anonymous file in memory, so no private key is written to a disk.

Every command over HTTPS loads this module. So only the functions that read certificates load the library for that.
"""

from __future__ import annotations

import errno
import os
import ssl
from collections.abc import Callable, Iterable

from caserver.commands import System
from caserver.common.memory_file import file_in_memory
from caserver.common.systems import require, runs_on
from caserver.common.text import forms, pem
from caserver.common.text.fields import Secret

TLS13 = ssl.TLSVersion.TLSv1_3
TLS12 = ssl.TLSVersion.TLSv1_2
_TLS12_CIPHERS = "ECDHE+AESGCM:ECDHE+CHACHA20"  # forward secrecy and authenticated encryption only
_SERVER_HELLO, _CERTIFICATE, _CERTIFICATE_REQUEST = (22, 2), (22, 11), (22, 13)  # content type and handshake type
AfterChain = Callable[[ssl.SSLSocket], None]


def server_context(
    cert_chain_pem: str,
    key_pem: Secret,
    *,
    ca_pems: Iterable[str] = (),
    require_client: bool = True,
    minimum: ssl.TLSVersion = TLS13,
) -> ssl.SSLContext:
    """Create a context for a listener.

    ``cert_chain_pem`` starts with the certificate of the server. With ``require_client``, a client must present a certificate
    issued by one of ``ca_pems``; the caller checks its name with ``peer_uri``. ssl.SSLError or ValueError if certificate and
    key do not match.
    """
    authorities = tuple(ca_pems)
    context = _with_minimum(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), minimum)
    _load_identity(context, cert_chain_pem, key_pem)
    if require_client and not authorities:
        raise ValueError("a server that requires client certificates needs CA certificates to verify them")
    if require_client:
        _trust(context, authorities)
        context.verify_mode = ssl.CERT_REQUIRED
    return context


def refusing_context() -> ssl.SSLContext:
    """Create a context for a listener that has no certificate yet; each handshake fails."""
    return _with_minimum(ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), TLS13)


def client_context(
    cert_chain_pem: str | None,
    key_pem: Secret | None,
    *,
    ca_pems: Iterable[str],
    check_hostname: bool = False,
    minimum: ssl.TLSVersion = TLS13,
) -> ssl.SSLContext:
    """Create a context for connections to the mesh or the cluster; the server needs a certificate of one of ``ca_pems``.

    Such servers are identified by their URI (``peer_uri``), so host names are compared only with ``check_hostname``. Without
    ``ca_pems``, no server is trusted.
    """
    context = _with_minimum(ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT), minimum)
    context.check_hostname = check_hostname
    context.verify_mode = ssl.CERT_REQUIRED
    _trust(context, ca_pems)
    if cert_chain_pem is not None and key_pem is not None:
        _load_identity(context, cert_chain_pem, key_pem)
    return context


def backend_context(
    *,
    ca_pems: Iterable[str] = (),
    cert_chain_pem: str | None = None,
    key_pem: Secret | None = None,
    verify: bool = True,
) -> ssl.SSLContext:
    """Create a context for connections to an external server, such as Vault: by host name, with TLS 1.2 or later.

    Without ``ca_pems``, the certificate store of the system applies. ``verify=False`` accepts any server. ssl.SSLError or
    ValueError if certificate and key do not match.
    """
    authorities = tuple(filter(None, ca_pems))
    context = client_context(cert_chain_pem, key_pem, ca_pems=authorities, check_hostname=verify, minimum=TLS12)
    if not authorities:
        context.load_default_certs()
    if not verify:
        context.verify_mode = ssl.CERT_NONE
    return context


def unverified_context() -> ssl.SSLContext:
    """Create a context that accepts any server, for answers that have a signature of their own."""
    context = client_context(None, None, ca_pems=(), minimum=TLS12)
    context.verify_mode = ssl.CERT_NONE
    return context


def probing_context(cert_chain_pem: str, key_pem: Secret | None, *, is_any_signature: bool = False) -> ssl.SSLContext:
    """Create a context that accepts any server, to look at it. It has no CAs, so OpenSSL adds none to the chain.

    With ``is_any_signature``, OpenSSL also presents a chain whose signatures it does not know, and so takes for weak.
    """
    context = unverified_context()
    if is_any_signature:
        context.set_ciphers(f"{_TLS12_CIPHERS}:@SECLEVEL=0")
    if key_pem is not None:
        _load_identity(context, cert_chain_pem, key_pem)
    return context


class ServerIsCA(ssl.SSLCertVerificationError):
    """The certificate of a server is trusted, but is that of a CA."""


class OtherServer(ssl.SSLCertVerificationError):
    """The certificate of a server is trusted, but has another SPIFFE ID."""


def endpoint_context(ca_pems: Iterable[str], spiffe_id: str) -> ssl.SSLContext:
    """Create a context for an event loop that accepts only the server with this X509-SVID, under any host name."""
    from caserver.pki.x509_svid import NotALeaf, svid_id  # noqa: PLC0415 - loads slowly

    class Checked(ssl.SSLObject):
        def do_handshake(self) -> None:
            super().do_handshake()
            try:
                found = svid_id(self.getpeercert(binary_form=True))
            except NotALeaf as exc:
                raise ServerIsCA(str(exc)) from None
            except ValueError as exc:
                raise ssl.SSLCertVerificationError(str(exc)) from None
            if _folded(found) != _folded(spiffe_id):
                raise OtherServer(f"the server is {found}, not {spiffe_id}")

    context = client_context(None, None, ca_pems=ca_pems, minimum=TLS12)
    context.sslobject_class = Checked
    return context


def _folded(spiffe_id: str) -> tuple[str | None, list[str]]:
    """Return trust domain and path. Only the path depends on case."""
    from caserver.pki.spiffe import domain_of  # noqa: PLC0415 - as above

    return domain_of(spiffe_id), spiffe_id.split("/", 3)[3:]


def refused_chains(context: ssl.SSLContext) -> list[str]:
    """Return a list that receives the certificates (PEM) of each server that a client on an event loop refuses from now on."""
    found: list[str] = []

    class Noting(context.sslobject_class):  # type: ignore[name-defined,misc]
        def do_handshake(self) -> None:
            try:
                super().do_handshake()
            except ssl.SSLCertVerificationError:
                found.append(presented_chain(self))
                raise

    context.sslobject_class = Noting
    return found


def _with_minimum(context: ssl.SSLContext, minimum: ssl.TLSVersion) -> ssl.SSLContext:
    if minimum < TLS12:
        raise ValueError("TLS below 1.2 is not supported")
    context.minimum_version = minimum
    context.options |= ssl.OP_NO_COMPRESSION | ssl.OP_NO_RENEGOTIATION
    if minimum < TLS13:
        context.set_ciphers(_TLS12_CIPHERS)
    else:  # MaxProtocol in the OpenSSL configuration of the machine would leave no version
        context.maximum_version = TLS13
    return context


def _trust(context: ssl.SSLContext, ca_pems: Iterable[str]) -> None:
    """Make every certificate a trust anchor, as Go and curl do. OpenSSL alone would demand the root above an issuing CA."""
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    if clean := "".join(each for text in ca_pems for each in forms.certificates(text)):
        context.load_verify_locations(cadata=clean)


def _load_identity(context: ssl.SSLContext, cert_chain_pem: str, key_pem: Secret) -> None:
    key = pem.private_key(key_pem.reveal())
    chain = "".join(forms.certificates(cert_chain_pem))
    if not runs_on(System.LINUX):
        _load_through_pipe(context, chain, key)
        return
    descriptor = file_in_memory("identity")
    with os.fdopen(descriptor, "wb") as memory:
        memory.write((key + chain).encode())
        memory.flush()
        context.load_cert_chain(f"/proc/self/fd/{descriptor}")


def _load_through_pipe(context: ssl.SSLContext, chain: str, key: str) -> None:
    """MacOS has no files in memory. A key fits into a pipe; the chain may not, but it is public."""
    import tempfile  # noqa: PLC0415 - loads slowly

    require(System.UNIX, "A handshake with a certificate")
    reading, writing = os.pipe()
    with os.fdopen(reading, "rb"), tempfile.NamedTemporaryFile(buffering=0) as chain_file:
        with os.fdopen(writing, "wb") as pipe:
            os.set_blocking(writing, False)  # an oversized key must fail, not hang
            pipe.write(key.encode())
        chain_file.write(chain.encode())
        try:
            context.load_cert_chain(chain_file.name, f"/dev/fd/{reading}")
        except OSError as exc:
            if exc.errno == errno.ESPIPE:  # left by a harmless seek; ssl reports it in place of OpenSSL's error
                raise ValueError("the key is invalid, or does not match the certificate") from None
            raise


def peer_uri(connection: ssl.SSLObject | ssl.SSLSocket) -> str | None:
    """Return the URI in the certificate of the peer; None without a certificate, or if it has not exactly one URI."""
    from cryptography import x509  # noqa: PLC0415 - as above

    from caserver.pki.certificates import uri_sans  # noqa: PLC0415

    der = connection.getpeercert(binary_form=True)
    try:
        uris = () if der is None else uri_sans(x509.load_der_x509_certificate(der))
    except ValueError, x509.DuplicateExtension, x509.UnsupportedGeneralNameType:
        return None
    return uris[0] if len(uris) == 1 else None


def verified_root(connection: ssl.SSLObject | ssl.SSLSocket) -> bytes | None:
    """Return the trust anchor (DER) at which the chain of the peer ended; None for a resumed session."""
    found = connection.get_verified_chain()
    return found[-1] if found else None


def presented_chain(connection: ssl.SSLObject | ssl.SSLSocket) -> str:
    """Return the certificates (PEM) that the peer presented, even if the handshake failed after that."""
    return "".join(map(ssl.DER_cert_to_PEM_cert, connection.get_unverified_chain()))


def certificate_requests(context: ssl.SSLContext, after_chain: AfterChain | None = None) -> list[bytes]:
    """Return a list that receives the message CertificateRequest of each later handshake of a client.

    In TLS 1.2, ``after_chain`` runs between the client's chain and its signature.
    """
    return _messages(context, _CERTIFICATE_REQUEST, after_chain)


def server_hellos(context: ssl.SSLContext) -> list[bytes]:
    """Like ``certificate_requests``, for the message ServerHello. A context has only one such list."""
    return _messages(context, _SERVER_HELLO)


def extensions_of(message: bytes, at: int) -> dict[int, bytes]:
    """Return the extensions of a handshake message by their type. The first one begins at the offset ``at``."""
    found: dict[int, bytes] = {}
    while at < len(message):
        size = int.from_bytes(message[at + 2 : at + 4])
        found[int.from_bytes(message[at : at + 2])] = message[at + 4 : at + 4 + size]
        at += 4 + size
    return found


def _messages(context: ssl.SSLContext, wanted: tuple[int, int], after_chain: AfterChain | None = None) -> list[bytes]:
    found: list[bytes] = []

    def note(connection: ssl.SSLSocket, direction: str, version: int, content: int, kind: int, data: bytes) -> None:
        if (content, kind) == wanted:
            found.append(data)
        elif after_chain and (direction, version, (content, kind)) == ("write", ssl.TLSVersion.TLSv1_2, _CERTIFICATE):
            after_chain(connection)

    context._msg_callback = note  # type: ignore[attr-defined]  # noqa: SLF001 - Python has no public way
    return found
