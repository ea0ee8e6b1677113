"""HTTP connections to one address of Vault: the only user of hvac.

Requests block, so worker threads run them. Every request has a deadline and a limit for its answer. Redirects are not followed;
proxy settings and VAULT_* variables of the environment are ignored. Errors never quote the HTTP libraries, whose texts can
contain the token.
"""

from __future__ import annotations

import socket
import ssl
from collections.abc import Mapping
from functools import partial
from http import HTTPStatus
from typing import Any

import hvac
import requests
import requests.adapters
import structlog
import urllib3

from caserver.common.environment import Clock
from caserver.common.text.fields import REDACTED, Secret
from caserver.errors import ProviderUnavailable
from caserver.remedies import Remedy, outside
from caserver.server.providers.vault import outages
from caserver.server.providers.vault.answers import Answer, is_redirect, parse_answer
from caserver.server.providers.vault.endpoint import VaultServer
from caserver.server.providers.vault.standbys import Request, Standbys
from caserver.server.providers.vault.tls_files import Certificates, read_certificates, tls_context

CONNECT_TIMEOUT = 2.0  # seconds for each address of the server
BODY_MAX = 8 << 20  # bytes; the longest answer is a list of thousands of issuers
_CHUNK = 64 << 10
_CERTIFICATE = outside("check the dates and names of Vault's certificate, and that CACert, CAFile or CAPath has its CA")
_HANDSHAKE = outside("check that Vault speaks TLS at that address, and whether it demands CertFile and KeyFile")

_log = structlog.get_logger("caserver.providers.vault.connection")


class _NoRedirects(requests.Session):
    def get_redirect_target(self, resp: requests.Response) -> None:
        """Ignore redirects. requests would read their whole body, even if it does not follow them."""


class _Adapter(requests.adapters.HTTPAdapter):
    """Uses our TLS context; requests would add its own CA certificates."""

    def __init__(self, pool_size: int, context: ssl.SSLContext | None, server_name: str | None) -> None:
        self._tls: dict[str, Any] = (
            {"ssl_context": context, "server_hostname": server_name} if context is not None else {}
        )
        super().__init__(pool_connections=1, pool_maxsize=pool_size, pool_block=True)

    def init_poolmanager(self, connections: int, maxsize: int, block: bool = False, **pool_kwargs: Any) -> None:  # noqa: FBT001, FBT002  the signature of requests
        """Create pools with our TLS context."""
        super().init_poolmanager(connections, maxsize, block=block, **pool_kwargs, **self._tls)

    def cert_verify(self, conn: Any, url: str, verify: Any, cert: Any) -> None:
        """Leave the TLS context unchanged."""
        if not verify:
            conn.cert_reqs = "CERT_NONE"


class Connection:
    """Pool of connections with one set of certificates."""

    def __init__(
        self, endpoint: VaultServer, certificates: Certificates | None, *, clock: Clock, pool_size: int
    ) -> None:
        self._endpoint = endpoint
        self._certificates = certificates
        self._clock = clock
        self._pool_size = pool_size
        self._standbys = Standbys()
        verify = not endpoint.tls_skip_verify
        context = None if certificates is None else tls_context(certificates, verify=verify)
        http = _NoRedirects()
        http.trust_env = False
        http.verify = verify
        for prefix in ("https://", "http://"):
            http.mount(prefix, _Adapter(pool_size, context, endpoint.tls_server_name))
        self._client = hvac.Client(
            url=endpoint.address,
            token="",  # each request has its own, because the token can change
            verify=verify,  # requests also needs http.verify
            session=http,
            adapter=hvac.adapters.RawAdapter,
            allow_redirects=False,
            strict_http=True,
        )

    @classmethod
    def open(cls, endpoint: VaultServer, *, clock: Clock, pool_size: int) -> Connection:
        """Read the certificate files and prepare the pool; InvalidConfig if a file is not usable."""
        if endpoint.tls_skip_verify and endpoint.is_https:
            _log.warning("TLSSkipVerify is set, so any server can pretend to be Vault", address=endpoint.address)
            urllib3.disable_warnings(urllib3.exceptions.InsecureRequestWarning)
        certificates = read_certificates(endpoint) if endpoint.is_https else None
        return cls(endpoint, certificates, clock=clock, pool_size=pool_size)

    def reopen(self) -> Connection | None:
        """Return a new connection if a certificate file has changed; InvalidConfig if it is not usable."""
        if self._certificates is None:
            return None
        certificates = read_certificates(self._endpoint)
        if certificates == self._certificates:
            return None
        return Connection(self._endpoint, certificates, clock=self._clock, pool_size=self._pool_size)

    def send(
        self,
        method: str,
        path: str,
        body: Mapping[str, Any] | None,
        *,
        namespace: str,
        token: Secret | None,
        ends: float,
    ) -> Answer:
        """Send one request below ``/v1/``; ProviderUnavailable without a usable answer before ``ends`` (monotonic)."""
        return self._standbys.ask(Request(method, path, body, namespace, token), partial(self._exchange, ends=ends))

    def _exchange(self, request: Request, ends: float) -> Answer:
        answer = self._attempt(request, ends)
        # A sealed server has done nothing, and another one may be active. A proxy also sends 503 for a lost answer.
        if answer.is_sealed:
            return self._attempt(request, ends)
        return answer

    def _attempt(self, request: Request, ends: float) -> Answer:
        left = ends - self._clock.monotonic()
        if left <= 0:
            raise self._unavailable("did not answer in time")
        try:
            with self._client.adapter.request(
                request.method,
                f"/v1/{request.path}",
                headers={"Accept-Encoding": "identity", **request.headers},
                json=request.body,
                raise_exception=False,
                stream=True,
                timeout=(min(CONNECT_TIMEOUT, left), left),
            ) as response:
                answer = self._answer(response, request.token, ends)
        except (requests.RequestException, urllib3.exceptions.HTTPError, OSError) as exc:
            self._drop_pool()
            raise self._unavailable(*_network_problem(exc)) from None  # the cause can contain the token
        except UnicodeError:
            raise self._unavailable("does not speak HTTP") from None
        if answer.failed or is_redirect(answer.status):
            self._drop_pool()
        return answer

    def _drop_pool(self) -> None:
        """Use new connections from now on. Requests in progress finish on the old ones.

        A load balancer or DNS chooses the server only for a new connection. The open connections would lead to a sealed
        or lost server for as long as we keep them busy.
        """
        self._client.adapter.close()
        self._standbys = Standbys()

    def _answer(self, response: requests.Response, token: Secret | None, ends: float) -> Answer:
        status = response.status_code
        if is_redirect(status):
            return Answer(status)
        if response.headers.get("Content-Encoding", "identity") != "identity":
            raise self._unavailable("or its proxy compresses answers", outside("disable compression for Vault's API"))
        body = self._body(response, ends)
        if token is not None and status >= HTTPStatus.BAD_REQUEST:  # errors are shown
            body = body.replace(token.reveal().encode(), REDACTED.encode())
        headers = response.headers
        answer = parse_answer(status, headers.get("Content-Type", ""), body, headers.get("X-Vault-Index", ""))
        if status == HTTPStatus.TOO_MANY_REQUESTS:
            raise outages.throttled(self._endpoint.address, answer)
        if answer.says("client sent an http request to an https server"):
            raise self._unavailable("expects TLS", outside("correct the address of Vault: it must begin with https://"))
        return answer

    def _body(self, response: requests.Response, ends: float) -> bytes:
        """Read the body. The timeout of requests limits each read, so check the deadline between them."""
        body = bytearray()
        while chunk := response.raw.read1(_CHUNK, decode_content=False):
            body += chunk
            if len(body) > BODY_MAX:
                raise self._unavailable(f"sent an answer of more than {BODY_MAX >> 20} MiB")
            if self._clock.monotonic() > ends:
                raise TimeoutError
        return bytes(body)

    def _unavailable(self, problem: str, remedy: Remedy | None = None) -> ProviderUnavailable:
        return outages.unavailable(self._endpoint.address, problem, remedy)


def _network_problem(error: BaseException | None) -> tuple[str, Remedy | None]:
    """Describe a network error by the first known cause, with a remedy if that cause has its own."""
    while error is not None:
        if isinstance(error, ssl.SSLCertVerificationError):
            return f"has an invalid certificate: {error.verify_message}", _CERTIFICATE
        if isinstance(error, ssl.SSLError):
            return f"failed in the TLS handshake ({error.reason or 'unknown reason'})", _HANDSHAKE
        if isinstance(error, socket.gaierror):
            return "cannot be reached: its host name does not resolve", outside(
                "check that name, and the DNS of the servers"
            )
        if isinstance(error, TimeoutError | requests.Timeout):
            return "did not answer in time", None
        if isinstance(error, OSError) and error.strerror and not isinstance(error, requests.RequestException):
            return f"cannot be reached: {error.strerror}", None
        error = _cause(error)
    return "closed the connection, or does not speak HTTP", None


def _cause(error: BaseException) -> BaseException | None:
    """Return the cause of an error; requests and urllib3 store it in different places."""
    nested = (getattr(error, "reason", None), *error.args)
    return next((each for each in nested if isinstance(each, BaseException)), error.__cause__ or error.__context__)
