"""Standard bundle endpoints of partners, and their documents."""

from __future__ import annotations

import asyncio
import base64
import json
from contextlib import asynccontextmanager

from tests.testkit.api.acl_world import guarded
from tests.testkit.api.partners import Side
from tests.testkit.doubles.partners import Domain

BUNDLE = "/.well-known/spiffe-bundle"
EU, NEXT, OTHER = Domain("eu.example"), Domain("eu.example", "ec-521"), Domain("other.example", "rsa-2048")
SERVER = "spiffe://eu.example/spire/server"
WEB = {"TrustDomain": "eu.example", "Profile": "https_web", "URL": "https://eu.test/bundle?key=hush"}


def document(*domains, **members):
    keys = [{"use": "x509-svid", "kty": "EC", "x5c": [base64.b64encode(each.root).decode()]} for each in domains]
    return json.dumps({"keys": keys, **members})


def serve(net, text):
    asked = []

    async def answer(url):
        asked.append(net.clock.monotonic())
        return text.encode()

    net.hosts["eu.test"] = answer
    return asked


@asynccontextmanager
async def endpoint(context, text):
    """Serve a bundle over real TLS; ``/moved`` redirects to it, and ``/plain`` to HTTP."""

    async def answer(reader, writer):
        try:
            path = (await reader.readuntil(b"\r\n\r\n")).split()[1].decode()
            target = {"/moved": "/bundle", "/plain": "http://127.0.0.1:1/"}.get(path)
            head = f"302 Found\r\nLocation: {target}" if target else "200 OK"
            head = "no status" if path.startswith("/broken") else head
            writer.write(f"HTTP/1.1 {head}\r\nContent-Length: {len(text)}\r\nConnection: close\r\n\r\n{text}".encode())
        except OSError, asyncio.IncompleteReadError:
            pass  # the client has refused the certificate
        finally:
            writer.close()

    async with await asyncio.start_server(answer, "127.0.0.1", 0, ssl=context) as server, guarded() as world:
        yield Side(world), f"https://127.0.0.1:{server.sockets[0].getsockname()[1]}"
