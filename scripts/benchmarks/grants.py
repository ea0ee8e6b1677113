"""Processor time that one grant costs the leader, with few and with many grants.

Two leaders run on logs in memory, and take turns, so that a busy machine slows both alike. Each granted service has a cached leaf
and a name that it has lost. A change includes the next health check; "leaf" is the first leaf after it.
"""

from __future__ import annotations

import argparse
import asyncio
import gc
import json
import time
from collections import defaultdict
from contextlib import AsyncExitStack
from http import HTTPStatus
from statistics import median

import structlog
from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ec

from caserver.pki.csr import sign_csr
from caserver.server.state.stored.commands import SetServiceGrant
from caserver.server.state.stored.login import Claim
from caserver.server.state.stored.model import ServiceGrant
from tests.testkit.api.world import World, running
from tests.testkit.doubles.fakes import settle

SIZES = (499, 4999)  # the measured service is one more
ROUNDS = 60
_CONFIG: dict[str, object] = {"CSRMaxPerSecond": 0, "LeafDNSNames": "{service}.mesh.internal"}


def run(_options: argparse.Namespace) -> None:
    """Print one line for each operation."""
    structlog.configure(logger_factory=structlog.ReturnLoggerFactory())
    print(f"{'median ms':10}", *(f"{each + 1:8,}" for each in SIZES), "   ratio")
    for name, times in asyncio.run(_measure()).items():
        few, many = (median(times[each]) for each in SIZES)
        print(f"{name:10} {few * 1e3:8.2f} {many * 1e3:8.2f} {many / few:8.2f}")


async def _measure() -> dict[str, dict[int, list[float]]]:
    times = defaultdict[str, dict[int, list[float]]](lambda: defaultdict(list))
    async with AsyncExitStack() as stack:
        worlds = {size: await stack.enter_async_context(running(dev=False, config=_CONFIG)) for size in SIZES}
        for size, world in worlds.items():
            await _fill(world, size)
        gc.freeze()
        path, csr = (
            "/v1/connect/ca/service/web",
            sign_csr(x509.CertificateSigningRequestBuilder(x509.Name([])), ec.generate_private_key(ec.SECP256R1())),
        )
        for number in range(ROUNDS):
            for name, method, target, body in (
                ("set", "PUT", path, {"DNSNames": [f"a{number}.example.org"]}),
                ("replace", "PUT", path, {"DNSNames": [f"b{number}.example.org"]}),
                ("leaf", "PUT", "/v1/connect/ca/sign", {"CSR": csr, "Service": "web"}),
                ("delete", "DELETE", path, None),
            ):
                for size, world in worlds.items():
                    began = time.process_time()
                    answer = await world.fetch(method, target, body=json.dumps(body).encode() if body else b"")
                    if answer.status != HTTPStatus.OK:
                        raise SystemExit(answer.text)
                    world.node.ready()
                    times[name][size].append(time.process_time() - began)
    return times


async def _fill(world: World, size: int) -> None:
    services, now = [f"s{number}" for number in range(size)], int(world.clock.now().timestamp())
    for service in services:
        former = ServiceGrant()
        for name in (f"old.{service}.example.org", f"{service}.example.org"):
            grant = ServiceGrant((Claim(service, name),))
            world.log.commit(SetServiceGrant(name, now, service, former, grant))
            former = grant
    for start in range(0, size, 50):
        await asyncio.gather(
            *(world.fetch("GET", f"/v1/agent/connect/ca/leaf/{each}") for each in services[start : start + 50])
        )
    await settle()
