"""Downloads public keys, of an auth method or a partner, through redirects and the proxy of the environment.

A redirect never leads from https to http, and only a verified server can send one.
A proxy only carries TLS, so it cannot change the keys.
"""

from __future__ import annotations

import asyncio
import errno
import gzip
import os
import re
import ssl
import zlib
from collections.abc import Mapping
from contextlib import suppress
from http import HTTPStatus
from io import BytesIO
from typing import TYPE_CHECKING
from urllib.parse import urljoin, urlsplit

from caserver.common.net.proxy import Proxy
from caserver.pki import tls
from caserver.server.acl.auth_methods import is_safe_url

if TYPE_CHECKING:
    import aiohttp

TIMEOUT = 5.0  # seconds of a fetch, from the first connection to the last byte
SET_MAX = 256 * 1024  # bytes, also after unpacking
REDIRECTS_MAX = 10  # as in Go
_UNREACHABLE = {errno.ECONNREFUSED, errno.EHOSTUNREACH, errno.ENETUNREACH}
_GZIP = b"\x1f\x8b"  # its first bytes
_REDIRECTS = {301, 302, 303, 307, 308}
_AT_LOWER_LEVEL = (
    "redirects need cluster level 3; raise it with `caserver upgrade finish`, or set JWKSURL to the target"
)
_CLIENT_CERTIFICATE = (
    "its server asks for a client certificate, and then ends the connection. caserver sends no such certificate; "
    "use an address that needs none, or give the keys in JWKS"
)
_URL = re.compile(r"https?://\S+")


class NoAnswer(ValueError):
    """The connection fails, or ends before the answer."""


class NotVerified(ValueError):
    """The certificate of the server is not accepted. ``refusal`` is the error of the handshake."""

    def __init__(self, text: str, refusal: Exception) -> None:
        super().__init__(text)
        self.refusal = refusal


class WrongStatus(ValueError):
    """The server answers with another status than 200."""

    def __init__(self, status: int) -> None:
        super().__init__(f"the answer has status {status}")
        self.status = status


async def fetch(
    url: str,
    ca_pem: str,
    *,
    direct: bool = False,
    timeout: float = TIMEOUT,  # noqa: ASYNC109 - it has a default
    environ: Mapping[str, str] = os.environ,
) -> bytes:
    """Return the key set behind a `JWKSURL`; otherwise like ``download``."""
    context = tls.backend_context(ca_pems=[ca_pem] if ca_pem else [])
    requests = tls.certificate_requests(context)  # the alert of a refusal is vague in TLS 1.2, and often lost
    try:
        return await download(url, context, setting="JWKSURL", direct=direct, timeout=timeout, environ=environ)
    except NotVerified as exc:
        raise NotVerified(f"{exc}; check the host in JWKSURL, and give its CA in JWKSCACert", exc.refusal) from None
    except NoAnswer as exc:
        if requests:
            raise NoAnswer(_CLIENT_CERTIFICATE) from None
        raise NoAnswer(f"{exc}; check that the servers can reach JWKSURL, or give the keys in JWKS") from None


async def download(
    url: str,
    context: ssl.SSLContext,
    *,
    setting: str,
    limit: int = SET_MAX,
    direct: bool = False,
    timeout: float = TIMEOUT,  # noqa: ASYNC109 - it has a default
    environ: Mapping[str, str] = os.environ,
) -> bytes:
    """Return the answer to a GET request; OSError or ValueError if there is none.

    ``setting`` names the URL in messages. ``direct``: no redirect, no proxy.
    """
    import aiohttp  # noqa: PLC0415 - loads slowly, and most servers have no such URL

    session = aiohttp.ClientSession(  # without trust_env, which would also send the passwords in .netrc
        connector=aiohttp.TCPConnector(ssl=context), headers={"Accept-Encoding": "identity"}, auto_decompress=False
    )
    redirects = () if context.verify_mode == ssl.CERT_NONE else _REDIRECTS
    async with session, asyncio.timeout(timeout):
        for _ in range(REDIRECTS_MAX + 1):
            proxy = None if direct else proxy_for(url, environ)
            # Through a proxy, aiohttp would compare the name with its final dot.
            name = _certified_name(url)
            try:
                async with session.get(url, allow_redirects=False, proxy=proxy, server_hostname=name) as response:
                    if response.status not in redirects or "Location" not in response.headers:
                        return await _body(response, limit)
            except aiohttp.ClientHttpProxyError as exc:  # its text has the password of the proxy
                is_outage = exc.status >= HTTPStatus.INTERNAL_SERVER_ERROR  # the target may be down
                remedy = f"check that the proxy reaches {setting}" if is_outage else "correct it, or set NO_PROXY"
                raise ValueError(f"HTTPS_PROXY answers with status {exc.status}; {remedy}") from None
            except aiohttp.ClientConnectorCertificateError as exc:
                cause, way = exc.certificate_error, "through HTTPS_PROXY: " if proxy else ""
                reason = getattr(cause, "verify_message", None) or cause.args[0]
                raise NotVerified(f"{way}certificate verify failed: {reason}", cause) from None
            except aiohttp.ClientResponseError:  # its text has the URL, whose query may be secret
                raise ValueError("the answer is not valid HTTP") from None
            except aiohttp.ClientError as exc:
                raise NoAnswer(_URL.sub("(not shown)", _problem(exc, proxy))) from None  # a query may be secret
            if direct:
                raise ValueError(f"the answer has status {response.status}, and {_AT_LOWER_LEVEL}")
            url = redirected(url, response.headers["Location"], setting)
    raise ValueError(f"there are more than {REDIRECTS_MAX} redirects; set {setting} to the address of the keys")


def _certified_name(url: str) -> str | None:
    """Return the host of a URL without its final dot; None if it has no such dot."""
    host = urlsplit(url).hostname or ""
    return host.removesuffix(".") if host.endswith(".") else None


async def _body(response: aiohttp.ClientResponse, limit: int) -> bytes:
    if response.status != HTTPStatus.OK:
        raise WrongStatus(response.status)
    body = b""
    async for piece in response.content.iter_any():
        body = _within_limit(body + piece, limit)
    return _unpacked(body, response.headers.get("Content-Encoding", "").strip().lower(), limit)


def _unpacked(body: bytes, encoding: str, limit: int) -> bytes:
    """Unpack gzip, which object stores send even to a client that has not asked for it.

    Another encoding is mostly a wrong label, such as "utf-8", so the reader of the body decides.
    """
    if "gzip" not in encoding or not body.startswith(_GZIP):
        return body
    try:
        with gzip.GzipFile(fileobj=BytesIO(body)) as file:
            return _within_limit(file.read(limit + 1), limit)
    except OSError, EOFError, zlib.error:
        raise ValueError("the answer is damaged gzip; store the file again, or serve it uncompressed") from None


def _within_limit(body: bytes, limit: int) -> bytes:
    if len(body) > limit:
        raise ValueError(f"the answer has more than {limit >> 10} KiB")
    return body


def _problem(error: Exception, proxy: str | None) -> str:
    """Describe an error. Through a proxy, only those of sockets and TLS are known to quote no password."""
    if proxy is None and isinstance(error, OSError) and error.errno in _UNREACHABLE:
        return f"cannot connect: {os.strerror(error.errno)}"
    if proxy is None:
        return str(error) or type(error).__name__
    return f"through HTTPS_PROXY: {error if isinstance(error, OSError) else type(error).__name__}"


def redirected(url: str, location: str, setting: str = "JWKSURL") -> str:
    """Return the target of a redirect from ``url``; ValueError if it is less safe."""
    with suppress(ValueError):
        target = urljoin(url, location)
        if is_safe_url(target) and urlsplit(target).scheme in {"https", urlsplit(url).scheme}:
            return target
    raise ValueError(f"a redirect leads to an address without https, or with a user; set {setting} to a safe one")


def proxy_for(url: str, environ: Mapping[str, str]) -> str | None:
    """Return the proxy for a URL by `HTTPS_PROXY` and `NO_PROXY`, as in Go; ValueError if it is not usable."""
    parts = urlsplit(url)
    return Proxy.from_environ(environ).url_for(parts.hostname or "", parts.port or 443)
