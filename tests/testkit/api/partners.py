"""Clusters that can be partners: they share a clock, and reach each other's handlers without sockets."""

import asyncio
import json
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field
from datetime import timedelta
from hashlib import sha256
from ssl import PEM_cert_to_DER_cert
from urllib.parse import urlsplit

from cryptography import x509
from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.serialization import Encoding
from msgspec.structs import replace

from caserver.errors import CaserverError
from caserver.pki.partner_string import parse_partner
from caserver.server.api import options
from caserver.server.api.call import Call
from caserver.server.api.handlers.federation import get_offer
from caserver.server.authority.federation.endpoints import OFFER_EVERY
from caserver.server.keys.keyring import Keyring
from caserver.server.state.machine.federation_apply import partners_of
from tests.testkit.api.acl_world import MASTER, get, guarded, put
from tests.testkit.api.backups import unchunked
from tests.testkit.api.revoking import Fleet, read
from tests.testkit.api.world import START
from tests.testkit.doubles.fakes import ManualClock
from tests.testkit.keys import key_pem, private_key

PARTNERS = "/v1/connect/ca/partners"
ROUND_TRIP = 2 * OFFER_EVERY + 1  # seconds until a partner has a change, and has confirmed it


def secret(name):
    return sha256(name.encode()).digest()


@dataclass
class Side(Fleet):
    """One cluster. Its string names the host ``NAME.test``."""

    name: str = ""
    keyring: Keyring = None

    @property
    def domain(self):
        return self.state.trust_domain

    @property
    def roots(self):
        return {PEM_cert_to_DER_cert(each.pem) for each in self.state.roots}

    @property
    def partner(self):
        (found,) = partners_of(self.state)
        return found

    @property
    def foreign_roots(self):
        return set(self.partner.bundle.roots)

    async def string(self):
        text = read(await get(self.world, PARTNERS))["String"]
        return str(replace(parse_partner(text), servers=(f"{self.name}.test:8501",)))

    async def add(self, other=None, **members):
        document = {"Services": ["web"], **({"String": await other.string()} if other else {}), **members}
        return await put(self.world, PARTNERS, document)

    async def listed(self):
        (found,) = read(await get(self.world, PARTNERS))["Partners"]
        return found

    async def do(self, path, document=None):
        return read(await put(self.world, f"/v1/connect/ca/{path}", document))

    async def delete(self, path):
        return await self.world.fetch("DELETE", f"/v1/connect/ca/{path}", {"X-Consul-Token": MASTER})

    async def backup(self):
        return unchunked((await get(self.world, "/v1/snapshot")).body)

    async def restore(self, backup, query=""):
        return read(await self.world.fetch("PUT", f"/v1/snapshot?report{query}", {"X-Consul-Token": MASTER}, backup))

    async def problems(self):
        health = json.loads((await get(self.world, "/v1/operator/autopilot/health")).text)
        return {each["Code"]: each["Reason"] for each in health.get("Degraded", ()) if "Partner" in each["Code"]}

    async def bundles(self, token=MASTER, **asked):
        body = json.dumps(asked).encode()
        return read(await self.world.fetch("POST", "/v1/connect/ca/bundles", {"X-Consul-Token": token}, body))


@dataclass
class Internet:
    stack: AsyncExitStack
    clock: ManualClock = field(default_factory=lambda: ManualClock(START))
    hosts: dict = field(default_factory=dict)  # a cluster, or an async function of the URL
    cut: set = field(default_factory=set)  # hosts that time out

    async def cluster(self, name, *, number=None, **others):
        number, keyring = number or len(self.hosts) + 1, Keyring([secret(name)])
        settings = {
            "cluster_id": f"{number:08}-0000-4000-8000-000000000000",
            "seed": f"{name} {len(self.hosts)}",
            **others,
        }
        flags = {"ports.https": 8501, "tls.auto": True}
        started = guarded(clock=self.clock, keyring=keyring, flags=flags, download=self.download, **settings)
        side = self.hosts[f"{name}.test"] = Side(
            await self.stack.enter_async_context(started), name=name, keyring=keyring
        )
        return side

    async def pair(self):
        us, eu = await self.cluster("us"), await self.cluster("eu")
        read(await us.add(eu))
        read(await eu.add(us))
        await self.clock.advance(ROUND_TRIP)
        return us, eu

    async def download(self, url, _context):
        host = urlsplit(url).hostname
        if host in self.cut:
            await self.clock.sleep(5)
            raise TimeoutError
        if host not in self.hosts:
            raise ConnectionRefusedError("connection refused")
        await asyncio.sleep(0)
        found = self.hosts[host]
        return await (offer(found, urlsplit(url).query) if isinstance(found, Side) else found(url))


async def offer(side, query):
    try:
        return (await get_offer(side.world.node, Call(options.parse(query, {}, None), "192.0.2.1:1"))).body.plain
    except CaserverError as exc:
        raise ValueError(f"the answer has an error: {exc}") from None


@asynccontextmanager
async def internet():
    async with AsyncExitStack() as stack:
        yield Internet(stack)


def company_root(now, uri):
    key, name = private_key("ec-256"), x509.Name.from_rfc4514_string("CN=Company")
    builder = x509.CertificateBuilder(name, name, key.public_key(), 7, now - timedelta(1), now + timedelta(3650))
    for value, is_critical in (
        (x509.BasicConstraints(True, None), True),
        (x509.KeyUsage(True, False, False, False, False, True, True, False, False), True),
        (x509.SubjectKeyIdentifier.from_public_key(key.public_key()), False),
        (x509.SubjectAlternativeName([x509.UniformResourceIdentifier(uri)]), False),
    ):
        builder = builder.add_extension(value, is_critical)
    pem = builder.sign(key, SHA256()).public_bytes(Encoding.PEM).decode()
    return {"PrivateKey": key_pem("ec-256"), "RootCert": pem, "AllowRootCertWithoutURI": True}
