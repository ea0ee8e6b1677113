"""The download of a key set: limits, redirects and proxies."""

from __future__ import annotations

import asyncio
import base64
import gzip
import ssl
from collections.abc import AsyncIterator
from dataclasses import dataclass, field
from pathlib import Path

import pytest
import pytest_asyncio

from caserver.server.authority.download import SET_MAX, fetch, proxy_for, redirected
from tests.testkit.builders.web_certs import WebCA

PACKED = {
    "/gzip": gzip.compress(b"ke") + gzip.compress(b"ys"),
    "/mislabelled": b"keys",
    "/full": gzip.compress(bytes(SET_MAX)),
    "/swelling": gzip.compress(bytes(2 * SET_MAX)) + b"damage that only an unbounded reader reaches",
    "/cut": gzip.compress(b"keys")[:-5],
}


@dataclass
class Site:
    """Answers on one port with TLS, and on one without. There it also is a proxy, and answers in the tunnel itself."""

    ca: str
    context: ssl.SSLContext
    http: str = ""
    https: str = ""
    heads: list[str] = field(default_factory=list)

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            await self._answer(reader, writer)
        except OSError, asyncio.IncompleteReadError:
            pass  # the client has refused the certificate
        finally:
            writer.close()

    async def _answer(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.heads.append((await reader.readuntil(b"\r\n\r\n")).decode())
        path = self.heads[-1].split()[1]
        if path in PACKED:
            head = f"Content-Encoding: gzip\r\nContent-Length: {len(PACKED[path])}\r\nConnection: close"
            writer.write(f"HTTP/1.1 200 OK\r\n{head}\r\n\r\n".encode() + PACKED[path])
        elif path in ("issuer.test:443", "issuer.test.:443"):
            writer.write(b"HTTP/1.1 200 OK\r\n\r\n")
            await writer.start_tls(self.context)
            await self._answer(reader, writer)
        elif path == "/slow":
            await reader.read()  # until the client gives up
        else:
            target = {"/moved": "keys?a=b", "/up": f"{self.https}/moved", "/down": f"{self.http}/keys", "/loop": path}
            status = (
                302 if path in target else {"/gone": 404, "refused.test:443": 407, "down.test:443": 503}.get(path, 200)
            )
            body = "x" * (SET_MAX + 1) if path == "/large" else path
            head = f"Location: {target.get(path)}\r\nContent-Length: {len(body)}\r\nConnection: close"
            writer.write(f"HTTP/1.1 {status} Text\r\n{head}\r\n\r\n{body}".encode())


@pytest_asyncio.fixture
async def site(tmp_path: Path) -> AsyncIterator[Site]:
    authority = WebCA(tmp_path)
    pair = authority.issue("issuer", hosts=("127.0.0.1", "issuer.test"))
    found = Site(authority.file.read_text(), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER))
    found.context.load_cert_chain(pair.cert, pair.key)
    async with (
        await asyncio.start_server(found.serve, "127.0.0.1", 0) as plain,
        await asyncio.start_server(found.serve, "127.0.0.1", 0, ssl=found.context) as secure,
    ):
        found.http = f"http://127.0.0.1:{plain.sockets[0].getsockname()[1]}"
        found.https = f"https://127.0.0.1:{secure.sockets[0].getsockname()[1]}"
        yield found


async def test_a_fetch_has_limits(site: Site) -> None:
    for path, problem in (("/loop", "10 redirects"), ("/gone", "status 404"), ("/large", "more than 256 KiB")):
        with pytest.raises(ValueError, match=problem):
            await fetch(site.http + path, "")
    with pytest.raises(TimeoutError):
        await fetch(f"{site.http}/slow", "", timeout=0.1)


async def test_gzip_is_unpacked_within_the_limit(site: Site) -> None:
    assert await fetch(f"{site.http}/gzip", "") == await fetch(f"{site.http}/mislabelled", "") == b"keys"
    assert len(await fetch(f"{site.http}/full", "")) == SET_MAX
    for path, problem in (("/swelling", "more than 256 KiB"), ("/cut", "damaged gzip")):
        with pytest.raises(ValueError, match=problem):
            await fetch(site.http + path, "")


async def test_the_final_dot_of_a_name_does_not_count_through_a_proxy(site: Site) -> None:
    assert await fetch("https://issuer.test./keys", site.ca, environ={"HTTPS_PROXY": site.http}) == b"/keys"


async def test_a_redirect_is_followed_with_the_same_ca(site: Site) -> None:
    assert await fetch(f"{site.http}/up", site.ca) == b"/keys?a=b"
    with pytest.raises(ValueError, match="certificate verify failed"):
        await fetch(f"{site.http}/up", "")


async def test_a_redirect_never_leaves_https(site: Site) -> None:
    with pytest.raises(ValueError, match="without https"):
        await fetch(f"{site.https}/down", site.ca)

    assert len(site.heads) == 1


@pytest.mark.parametrize(
    "location", ["http://keys.test/", "//keys.test/", "https://user@keys.test/", "ftp://localhost/", "https://[", "a b"]
)
def test_the_target_of_a_redirect_must_be_as_safe_as_a_configured_url(location: str) -> None:
    with pytest.raises(ValueError, match="a redirect leads to"):
        redirected("http://localhost/keys", location)


async def test_a_proxy_carries_tls_and_alone_gets_its_password(site: Site) -> None:
    environ = {"HTTPS_PROXY": site.http.replace("http://", "user:hidden@")}

    assert await fetch("https://issuer.test/moved", site.ca, environ=environ) == b"/keys?a=b"
    password = base64.b64encode(b"user:hidden").decode()
    assert [(each.split()[0], password in each) for each in site.heads] == [("CONNECT", True), ("GET", False)] * 2
    for host, ca, problem in (("issuer", "", "certificate verify failed"), ("refused", site.ca, "status 407")):
        with pytest.raises(ValueError, match=f"HTTPS_PROXY.*{problem}") as refused:
            await fetch(f"https://{host}.test/keys", ca, environ=environ)
        assert "hidden" not in str(refused.value)


async def test_a_proxy_that_cannot_reach_the_target_is_not_called_wrong(site: Site) -> None:
    with pytest.raises(ValueError, match=r"status 503; check that the proxy reaches JWKSURL$"):
        await fetch("https://down.test/keys", site.ca, environ={"HTTPS_PROXY": site.http})


async def test_a_direct_fetch_ignores_the_proxy(site: Site) -> None:
    environ = {"HTTPS_PROXY": site.http}
    with pytest.raises(ValueError, match=r"^(?!.*HTTPS_PROXY)"):
        await fetch(f"https://{'x' * 64}.test/keys", site.ca, direct=True, environ=environ)  # too long to be looked up

    assert site.heads == []


@pytest.mark.parametrize(
    ("host", "skipped", "is_direct"),
    [
        ("keys.test", "", False),
        ("localhost:4646", "", True),
        ("localhost.", "", True),
        ("keys.test.", "keys.test", True),
        ("keys.test", "other.test keys.test.", True),
        ("keys.test", "*", True),
        ("keys.test", "other.test, KEYS.test", True),
        ("a.keys.test", "keys.test:443", True),
        ("a.keys.test", "*.keys.test", True),
        ("keys.test", ".keys.test,eys.test,keys.test:80,", False),
        ("192.0.2.7", "192.0.2.0/24", True),
        ("192.0.2.7", "192.0.2.70,::/0", False),
        ("[2001:db8::1]:8443", "[2001:db8::1]:8443", True),
    ],
)
def test_no_proxy_names_the_hosts_without_a_proxy(host: str, skipped: str, is_direct: bool) -> None:
    found = proxy_for(f"https://{host}/keys", {"https_proxy": "proxy.test:3128", "NO_PROXY": skipped})

    assert found == (None if is_direct else "http://proxy.test:3128")


@pytest.mark.parametrize("proxy", ["socks5://user:hidden@proxy.test", "http://", "http://proxy.test:port"])
def test_an_unusable_proxy_is_named_without_its_value(proxy: str) -> None:
    with pytest.raises(ValueError, match=r"^HTTPS_PROXY is not the address of an HTTP proxy; write http://HOST:PORT$"):
        proxy_for("https://keys.test/", {"HTTPS_PROXY": proxy})
