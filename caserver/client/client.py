"""Synchronous client of the HTTP API, built on the standard library.

Errors have the texts of Consul's client, because scripts match on them.
"""

from __future__ import annotations

import os
import re
import ssl
from base64 import b64encode
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from errno import ENOENT
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any, BinaryIO
from urllib.parse import quote, unquote, urlencode, urlsplit

from caserver.client.failures import (
    HUNG_UP,
    NOT_PLAIN,
    PRINT_CA,
    ClientError,
    ConnectionCode,
    ConnectionFailed,
    NotConnected,
    UnexpectedResponse,
    decoded_json,
    with_lost_token,
)
from caserver.commands import System
from caserver.common.net import error_headers, signs_of_life
from caserver.common.net.host_port import host_port
from caserver.common.net.proxy import Proxy
from caserver.common.net.unix_socket import PATH_MAX
from caserver.common.net.unix_socket import SCHEME as _UNIX
from caserver.common.systems import require
from caserver.common.text import values
from caserver.common.text.fields import Secret
from caserver.common.text.quoting import without_password
from caserver.common.text.text_files import Unreadable, read_authorities, read_certificates, read_key, read_text
from caserver.errors import InvalidRequest

if TYPE_CHECKING:
    from email.message import Message
    from http.client import HTTPResponse

    from caserver.client.connection import Connection, Kept
    from caserver.client.tunnel import Route
    from caserver.common.notes import Note

__all__ = [
    "ANSWER_MAX",
    "CONNECT_TIMEOUT",
    "DEFAULT_ADDRESS",
    "PATH_MAX",
    "READ_TIMEOUT",
    "Answer",
    "Client",
    "ClientError",
    "ClientSettings",
    "ConnectionCode",
    "ConnectionFailed",
    "NotConnected",
    "UnexpectedResponse",
    "new_idempotency_key",
    "variable",
]

DEFAULT_ADDRESS = "127.0.0.1:8500"
CONNECT_TIMEOUT = 5.0  # seconds
# A rotation may generate an RSA-4096 key and wait for a new leader before it answers.
READ_TIMEOUT = 60.0
ANSWER_MAX = 64 << 20  # bytes; real documents are far smaller
_AGENT = "caserver"
_HTTP_OK = 200
_HTTP_ERROR = 400
_KEEPING = (_HTTP_OK, 429)  # answers after which the connection stays; a handshake would add to an overload
_NOT_PASSED = (403, 500, 502, 503, 504)  # statuses of the error pages of proxies
_SECONDS = re.compile(r"[0-9]{1,9}")
_TOKEN = re.compile(r"[\x20-\x7e]*")
_UNFIT = re.compile(r"[\x00-\x20\x7f]")  # in an address; urlsplit silently drops some of them
_UNANSWERED = "no server answered it, and a change may have been made"
_PROXY_REMEDIES = {  # by the status of an error page in HTML, which no server sends
    401: "set CASERVER_HTTP_AUTH to its user:password",
    404: "check the path in the address",
    413: "raise its limit, in nginx client_max_body_size",
    502: _UNANSWERED,
    504: _UNANSWERED,
}
_KINDS = {  # of the variables
    **dict.fromkeys(("CACERT", "CAPATH", "CLIENT_CERT", "CLIENT_KEY", "HTTP_TOKEN_FILE"), values.Kind.READ),
    "HTTP_ADDR": values.Kind.ADDRESS,
}
# The contents of the client's certificate, its key, and the CAs.
_TLSFiles = tuple[str | None, Secret | None, tuple[str, ...]]


class _FilesChanged(Exception):
    """The TLS files have changed during a long call."""


@dataclass(frozen=True, slots=True)
class ClientSettings:
    """Address, token and TLS settings."""

    address: str = DEFAULT_ADDRESS  # host:port, a URL, or unix:///path; the path of a URL precedes every request
    token: Secret | None = None
    https: bool = False  # for an address without a scheme
    ca_file: Path | None = None  # PEM; without ca_file and ca_path the trust store of the system
    ca_path: Path | None = None  # directory of PEM files
    client_cert: Path | None = None
    client_key: Path | None = None
    tls_server_name: str | None = None
    verify: bool = True
    read_timeout: float = READ_TIMEOUT  # seconds
    http_auth: Secret | None = None  # user:password for a proxy with basic authentication
    ca_pems: tuple[str, ...] = ()  # CAs in PEM; like ca_file, they replace the trust store of the system
    proxy: Proxy = field(default_factory=lambda: Proxy.from_environ(os.environ))  # if the direct way fails

    @classmethod
    def from_environ(cls, environ: Mapping[str, str]) -> ClientSettings:
        """Read the environment, except the token, which can be in a file."""

        def path(name: str) -> Path | None:
            text = variable(environ, name)
            return Path(text) if text else None

        return cls(
            address=variable(environ, "HTTP_ADDR") or DEFAULT_ADDRESS,
            https=variable(environ, "HTTP_SSL").lower() in ("1", "t", "true"),
            ca_file=path("CACERT"),
            ca_path=path("CAPATH"),
            client_cert=path("CLIENT_CERT"),
            client_key=path("CLIENT_KEY"),
            tls_server_name=variable(environ, "TLS_SERVER_NAME") or None,
            verify=variable(environ, "HTTP_SSL_VERIFY").lower() not in ("0", "f", "false"),
            http_auth=Secret(auth) if (auth := variable(environ, "HTTP_AUTH")) else None,
            proxy=Proxy.from_environ(environ),
        )


def variable_in_use(environ: Mapping[str, str], name: str) -> str:
    """Return the name of the variable that ``variable`` reads, so that a user finds it in the environment."""
    own, consul = f"CASERVER_{name}", f"CONSUL_{name}"
    return consul if environ.get(consul) and not environ.get(own) else own


def variable(environ: Mapping[str, str], name: str) -> str:
    """Return the variable ``CASERVER_<name>`` or, without it, ``CONSUL_<name>``. One filled from a file has a line end."""
    text = environ.get(variable_in_use(environ, name), "").strip("\ufeff\r\n")
    try:
        return values.read(_KINDS.get(name), text, lambda _: None)  # like its flag; systemd does not expand ~
    except values.Misread:  # its use fails with a message that names it
        return text


@dataclass(frozen=True, slots=True)
class Answer:
    """A successful answer."""

    headers: Message
    body: bytes = field(repr=False)  # may hold a private key

    def json(self) -> Any:
        """Return the decoded body; ClientError if it is not JSON."""
        return decoded_json(self.body)


class Client:
    """Client of one agent. It can be shared between threads: every call opens its own connection.

    ``Client(ClientSettings(token=...)).leaf("web").json()`` returns a leaf and its key.
    """

    def __init__(self, settings: ClientSettings) -> None:
        """ClientError if the address or the token is invalid."""
        self._settings = settings
        self._kept: Kept | None = None  # with it, calls reuse connections, and may be sent twice
        self._on_sign: Callable[[str], object] | None = None  # set by ``Servers``; gets the date of each sign of life
        self._takes_gzip = False  # set by ``Servers`` for the roots, which a server compresses once for all hosts
        if settings.token is not None and not _TOKEN.fullmatch(settings.token.reveal()):
            raise ClientError(
                "the token has characters that are not allowed in a header",
                "give one line of printable ASCII with -token, -token-file or CASERVER_HTTP_TOKEN_FILE",
            )
        self._has_no_secret = False  # set by ``Authorities``; then a proxy may carry calls that verify no server
        self._through = ""  # names the proxy of the last connection
        self._open: set[Connection] = set()
        self._interrupted = False
        self._socket: str | None = None
        self._prefix = self._port_hint = ""
        if settings.address.startswith(_UNIX):
            self._over_socket(settings.address.removeprefix(_UNIX))
            return
        scheme = "https" if settings.https else "http"
        address = settings.address if "://" in settings.address else f"{scheme}://{settings.address}"
        try:
            parts = urlsplit(address)
            host, port = parts.hostname, parts.port
        except ValueError:
            raise _invalid(settings) from None
        if parts.scheme not in ("http", "https") or not host or port == 0 or _UNFIT.search(address):
            raise _invalid(settings)
        if parts.username:
            self._settings = replace(settings, http_auth=Secret(unquote(parts.netloc.rpartition("@")[0])))
        self._https = parts.scheme == "https"
        self._host = host
        self._port = port or (443 if self._https else 8500)
        self._port_hint = "" if port or self._https else " (an address without a port means 8500, not 80)"
        self._prefix = quote(os.fsencode(parts.path.rstrip("/")), safe="/%")
        self._authority = host_port(self._host, self._port)

    def _over_socket(self, path: str) -> None:
        # Consul's client, too, takes CONSUL_HTTP_SSL to mean TLS inside the socket.
        require(System.UNIX, "a Unix socket", ClientError)
        if not path or len(os.fsencode(path)) > PATH_MAX or "\0" in path:
            raise _invalid(self._settings)
        self._socket, self._https = path, self._settings.https
        self._host, self._port, self._authority = "localhost", 0, path

    @property
    def is_https(self) -> bool:
        """Whether calls use TLS."""
        return self._https

    def roots(self, **query: str) -> Answer:
        """Return the trust bundle."""
        return self.call("GET", "/v1/connect/ca/roots", query=query)

    def configuration(self, **query: str) -> Answer:
        """Return the CA configuration; secrets are redacted."""
        return self.call("GET", "/v1/connect/ca/configuration", query=query)

    def set_configuration(self, body: str, **query: str) -> Answer:
        """Replace the CA configuration with the JSON object ``body``."""
        return self.call("PUT", "/v1/connect/ca/configuration", query=query, body=body.encode())

    def leaf(self, service: str, **query: str) -> Answer:
        """Return the leaf of a service, by its name or SPIFFE ID, with its private key."""
        if values.is_spiffe_id(service):
            from caserver.pki.spiffe import service_in  # noqa: PLC0415 - few calls need it

            roots = self.roots()
            try:
                service = service_in(service, roots.json()["TrustDomain"], roots.headers["X-Caserver-Datacenter"] or "")
            except InvalidRequest as exc:
                raise ClientError(exc.detail) from exc
        return self.call("GET", f"/v1/agent/connect/ca/leaf/{quote(service, safe='')}", query=query)

    def sign(self, csr_pem: str, **query: str) -> Answer:
        """Return a leaf for a CSR."""
        return self.call("PUT", "/v1/connect/ca/sign", query=query, body=csr_pem.encode())

    def raft_configuration(self, **query: str) -> Answer:
        """Return the servers with address, leader and vote."""
        return self.call("GET", "/v1/operator/raft/configuration", query=query)

    def cleanups(self, **query: str) -> Answer:
        """Return the pending cleanups at former CA providers."""
        return self.call("GET", "/v1/connect/ca/cleanup", query=query)

    def forget_cleanup(self, cleanup_id: str, **query: str) -> Answer:
        """Abandon a pending cleanup."""
        return self.call("PUT", "/v1/connect/ca/cleanup/forget", query={**query, "id": cleanup_id})

    def keyring(self, **query: str) -> Answer:
        """Return the keys of the cluster secret that each server holds."""
        return self.call("GET", "/v1/operator/keyring", query=query)

    def transfer_leader(self, to: str | None = None) -> Answer:
        """Transfer leadership to the server ``to``, by default to the most up-to-date one."""
        return self.call("PUT", "/v1/operator/raft/transfer-leader", query={"id": to} if to else {})

    def reload(self) -> Answer:
        """Let the agent read its settings and TLS files again."""
        return self.call("PUT", "/v1/agent/reload")

    def add_peer(
        self,
        name: str,
        address: str,
        *,
        timeout: float = 600.0,
        progress: Callable[[Note], None] | None = None,
        **query: str,
    ) -> Answer:
        """Add a running server, and wait until it is listed; no attempt begins after ``timeout`` seconds.

        It tries again after elections and unknown outcomes. ``progress`` gets each new reason for the wait.
        """
        from caserver.client.peer_wait import until_listed  # noqa: PLC0415 - daily commands load this module

        attempt = partial(self.call, "PUT", "/v1/operator/raft/peer", query={**query, "id": name, "address": address})
        return until_listed(attempt, name, timeout, progress)

    def remove_peer(self, **query: str) -> Answer:
        """Remove a server by ``id`` or ``address``."""
        return self.call("DELETE", "/v1/operator/raft/peer", query=query)

    def members(self, **query: str) -> Answer:
        """Return the servers, alive or failed."""
        return self.call("GET", "/v1/agent/members", query=query)

    def self(self) -> Answer:
        """Return the agent's description of itself."""
        return self.call("GET", "/v1/agent/self")

    def autopilot_configuration(self, **query: str) -> Answer:
        """Return the limits by which a server counts as healthy."""
        return self.call("GET", "/v1/operator/autopilot/configuration", query=query)

    def save_snapshot(self, file: BinaryIO, **query: str) -> Answer:
        """Write a snapshot to ``file``; the answer has no body."""
        return self.call("GET", "/v1/snapshot", query=query, into=file)

    def restore_snapshot(self, file: BinaryIO, **query: str) -> Answer:
        """Replace the state of the cluster with the snapshot in ``file``."""
        return self.call("PUT", "/v1/snapshot", query=query, body=file)

    def call(
        self,
        method: str,
        path: str,
        *,
        query: Mapping[str, str] | None = None,
        body: bytes | BinaryIO | None = None,
        into: BinaryIO | None = None,
        idempotency_key: str = "",
    ) -> Answer:
        """Send one request; UnexpectedResponse for any status except 200, ConnectionFailed without an answer.

        A file as ``body`` is sent in chunks. The body of a successful answer is written to ``into`` if that is given. An
        OSError of these two files is raised unchanged. A write without ``idempotency_key`` gets a random one.
        """
        # Imported here because they load slowly, and `agent` never calls the API.
        from http.client import HTTPException  # noqa: PLC0415

        from caserver.client.connection import FileFailed, unpacked  # noqa: PLC0415

        target = self._target(path, query)
        files = _tls_files(self._settings) if self._https else None
        once = _idempotency_key(method, idempotency_key)
        key = replace(self._settings, token=None, read_timeout=0), files  # changed files need a new handshake
        connection = self._connection(key, files, route := self._route())
        response, is_reusable = None, False
        self._open.add(connection)
        try:
            self._connect(connection, route, method, target)
            headers = _headers(self._settings, once, takes_signs=self._on_sign is not None)
            headers |= {"Accept-Encoding": "gzip"} if self._takes_gzip else {}
            on_sign = self._on_sign and partial(self._sign, files)
            with connection.exchange(method, target, body, headers, on_sign) as response:
                answer = _read_body(response, into)
                answer = unpacked(response, answer, ANSWER_MAX + 1) if self._takes_gzip else answer
                is_reusable = response.status in _KEEPING and response.isclosed()
        except FileFailed as exc:
            raise exc.error from None
        except (OSError, HTTPException, _FilesChanged) as exc:
            if not self._may_send_again(connection, exc, has_response=response is not None):
                raise self._failed(method, target, exc) from exc
            return self.call(method, path, query=query, body=body, into=into, idempotency_key=once)
        except ValueError:  # an impossible host name; from None, because http.client quotes headers in its messages
            raise _invalid(self._settings) from None
        finally:
            self._release(key, connection, is_reusable=is_reusable)
        if response.status != _HTTP_OK:
            raise self._refusal(method, target, response, answer)
        if len(answer) > ANSWER_MAX:
            remedy = "ask for fewer items, or fetch the answer with another HTTP client, such as curl"
            raise ClientError(f"the answer is larger than {ANSWER_MAX >> 20} MiB, the limit of this client", remedy)
        return Answer(response.headers, answer)

    def _refusal(self, method: str, target: str, response: HTTPResponse, body: bytes) -> ClientError:
        error = _unexpected(response, body, is_verified=self._https and self._settings.verify)
        if self._through and response.status in _NOT_PASSED and response.headers.get_content_type() == "text/html":
            # A proxy that intercepts TLS has not reached this server, so the caller should try the next one.
            return self._unanswered(method, target, f"{self._through}: {error}")
        return with_lost_token(error, self._settings.token)

    def _target(self, path: str, query: Mapping[str, str] | None) -> str:
        return self._prefix + path + (f"?{urlencode(sorted(query.items()))}" if query else "")

    def _route(self) -> Route:
        """Return the way for a new connection. A proxy must never be able to read a token or a key."""
        from caserver.client.tunnel import Route  # noqa: PLC0415 - loads slowly

        obstacle = ""
        if not self._https:
            obstacle = "it could read plain HTTP; use the https:// address of the server"
        elif not (self._settings.verify or self._has_no_secret):
            obstacle = "it could pose as a server that is not verified; give a CA file instead"
        return Route(self._settings.proxy, self._host, self._port, obstacle=obstacle)

    def _connection(self, key: object, files: _TLSFiles | None, route: Route) -> Connection:
        """Return the connection that was kept under ``key``, or a new one that is not connected yet."""
        if self._kept and (kept := self._kept.take(key)):
            return kept
        from caserver.client.connection import PROBED_WITHIN, Connection  # noqa: PLC0415 - loads slowly

        return Connection(
            self._host,
            self._port or None,
            socket_path=self._socket,
            tls=files and _tls_context(self._settings, *files),
            server_name=self._settings.tls_server_name or self._host,
            timeout=CONNECT_TIMEOUT,
            probes=self._settings.read_timeout > PROBED_WITHIN,
            route=route,
        )

    def _may_send_again(self, connection: Connection, failure: Exception, *, has_response: bool) -> bool:
        """Return whether a failed request is sent again, on a new connection and with the same idempotency key."""
        if isinstance(failure, _FilesChanged):  # the server must be verified again
            return True
        if has_response or self._interrupted or isinstance(failure, TimeoutError):
            return False
        return connection.calls > 1  # the server has closed a kept connection

    def _release(self, key: object, connection: Connection, *, is_reusable: bool) -> None:
        """Keep a connection for the next call, or close it."""
        self._open.discard(connection)
        if self._kept and is_reusable and connection.sock:
            self._kept.keep(key, connection)
        else:
            connection.close()

    def _sign(self, files: object, date: str) -> None:
        """Pass a sign of life on, unless the ``files`` of the handshake have changed: its CA may be removed."""
        if self._https and _tls_files(self._settings) != files:
            raise _FilesChanged
        if self._on_sign is not None:
            self._on_sign(date)

    def check_tls(self) -> None:
        """Raise ClientError if calls need the files with CA, certificate and key, and cannot use them."""
        if self._https:
            _tls_context(self._settings, *_tls_files(self._settings))

    def interrupt(self) -> None:
        """Let all calls fail with ConnectionFailed: those of other threads at once, later ones when they have connected."""
        self._interrupted = True
        for connection in tuple(self._open):
            connection.interrupt()

    def _connect(self, connection: Connection, route: Route, method: str, target: str) -> None:
        try:
            if connection.sock is None:
                connection.connect()
        except OSError as exc:
            from caserver.client.connect_errors import cause_of  # noqa: PLC0415 - loads slowly

            dialed = f"{'tcp' if self._socket is None else 'unix'} {self._authority}"
            cause = cause_of(exc, route, dialed, self._port_hint, in_handshake=connection.has_begun_tls)
            message = f"{self._shown(method, target)}: {cause.prefix}{cause.reason}"
            facts = self._values(cause.reason) | cause.values
            raise NotConnected(message, cause.remedy, code=cause.code, values=facts) from exc
        self._through = route.through if route.is_tunnel else ""
        if self._interrupted:
            raise self._unanswered(method, target, "interrupted")
        connection.sock.settimeout(self._settings.read_timeout)

    def _failed(self, method: str, target: str, exc: Exception) -> ClientError:
        through = f"{self._through}: " if self._through else ""
        caution = "the change may have been made: check before you repeat it" if method != "GET" else ""
        if isinstance(exc, TimeoutError):
            reason = f"{through}no answer within {self._settings.read_timeout:g} seconds"
            return self._unanswered(method, target, reason, caution, ConnectionCode.ANSWER_TIMEOUT)
        remedy = f"{caution or 'try again'}; {HUNG_UP}" if self.is_https else NOT_PLAIN
        return self._unanswered(method, target, through + (str(exc) or type(exc).__name__), remedy)

    def _unanswered(
        self, method: str, target: str, reason: str, remedy: str = "", code: ConnectionCode = ConnectionCode.NO_ANSWER
    ) -> ConnectionFailed:
        message = f"{self._shown(method, target)}: {reason}"
        return ConnectionFailed(message, remedy, code=code, values=self._values(reason))

    def _values(self, reason: str) -> dict[str, str]:
        found = {"address": self._origin(), "reason": reason}
        if self._socket is not None:
            found["socket"] = self._socket
        return found

    def _shown(self, method: str, target: str) -> str:
        return f'{method.capitalize()} "{self._origin()}{target}"'

    def _origin(self) -> str:
        scheme = "https" if self._https else "http"
        # Consul's client shows the path of a socket as the host of a URL.
        shown = self._authority if self._socket is None else quote(self._socket, safe="")
        return f"{scheme}://{shown}"


def _read_body(response: HTTPResponse, into: BinaryIO | None) -> bytes:
    """Return the body, or write that of a successful answer to ``into`` and return nothing."""
    if into is None or response.status != _HTTP_OK:
        return response.read(ANSWER_MAX + 1)
    from caserver.client.connection import copy  # noqa: PLC0415 - loads slowly

    copy(response, into)
    return b""


def new_idempotency_key() -> str:
    """Return a key for all attempts of one write."""
    return os.urandom(16).hex()


def _idempotency_key(method: str, given: str) -> str:
    if method == "GET":
        return ""
    return given or new_idempotency_key()


def _headers(settings: ClientSettings, idempotency_key: str, *, takes_signs: bool = False) -> dict[str, str]:
    headers = {"User-Agent": _AGENT, "Accept": "*/*"}
    if takes_signs:
        headers["Connection"] = signs_of_life.OPTION
    if idempotency_key:  # nginx repeats a PUT if a server ends before it answers
        headers["Idempotency-Key"] = idempotency_key
    if settings.token is not None:
        headers["X-Consul-Token"] = settings.token.reveal()
    if settings.http_auth is not None:
        user, _, password = os.fsencode(settings.http_auth.reveal()).partition(b":")
        headers["Authorization"] = f"Basic {b64encode(user + b':' + password).decode()}"
    return headers


def _unexpected(response: HTTPResponse, body: bytes, *, is_verified: bool) -> UnexpectedResponse:
    text, retry_after = body.decode("utf-8", "replace").strip(), response.headers.get("Retry-After", "")
    if response.headers.get_content_type() == "text/html" and response.status >= _HTTP_ERROR:
        text = f"{response.reason}, from a proxy; {_PROXY_REMEDIES.get(response.status, 'see its log')}"
    error = UnexpectedResponse(
        response.status,
        text,
        float(retry_after) if _SECONDS.fullmatch(retry_after) else None,
        code=response.headers.get(error_headers.CODE, ""),
        values=error_headers.decode_values(response.headers.get(error_headers.VALUES, "")),
    )
    error._date, error._is_verified = _date_of(response.headers), is_verified  # noqa: SLF001 - not offered to programs
    return error


def _date_of(headers: Message) -> int | None:
    from email.utils import parsedate_to_datetime  # noqa: PLC0415 - loads slowly

    try:
        return int(parsedate_to_datetime(headers.get("Date", "")).timestamp())
    except ValueError, OverflowError:
        return None


def _invalid(settings: ClientSettings) -> ClientError:
    remedy = "use host:port, http://host:port, https://host:port or unix:///path"
    if settings.tls_server_name:
        remedy += "; check -tls-server-name, too"
    return ClientError(f'invalid address "{without_password(settings.address)}"', remedy)


def _tls_files(settings: ClientSettings) -> _TLSFiles:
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
        is_ca_lost = exc.errno == ENOENT and exc.filename == str(settings.ca_file)
        remedy = f"{exc.remedy}; {PRINT_CA}" if is_ca_lost else exc.remedy
        raise ClientError(f"cannot set up TLS: {exc.problem}", remedy) from exc
    except ValueError as exc:  # an impossible path
        raise ClientError(f"cannot set up TLS: {exc}", "check the CA, certificate and key files") from exc
    return *own, cas


def _tls_context(
    settings: ClientSettings, cert: str | None, key: Secret | None, cas: tuple[str, ...]
) -> ssl.SSLContext:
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
