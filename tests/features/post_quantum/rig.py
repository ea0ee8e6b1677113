"""A server whose TLS library has ML-DSA, with agents that answer its trials."""

import asyncio
import json
from contextlib import asynccontextmanager

from cryptography import x509

from caserver.pki.keys import key_info
from caserver.pki.post_quantum.library import TLSLibrary
from tests.testkit.api.acl_world import MASTER
from tests.testkit.api.revoking import Agent, fleet_of, read

CA = "/v1/connect/ca"
NEW, OLD = TLSLibrary("OpenSSL 3.5.0", has_mldsa=True), TLSLibrary("OpenSSL 3.0.0", has_mldsa=False)
MLDSA = {"PrivateKeyType": "mldsa", "PrivateKeyBits": 65}
EC = {"PrivateKeyType": "ec", "PrivateKeyBits": 256}


@asynccontextmanager
async def able_fleet(**options):
    async with fleet_of(**{"tls_library": lambda: NEW, **options}) as fleet:
        yield fleet


async def with_trial(fleet, method, path, document=None, verdicts=None, *, meanwhile=None):
    """Send a request of the operator, and return its answer. Running agents answer each trial; by default they accept.

    ``verdicts`` are by service or by the ID of a holder. ``meanwhile`` is awaited once during a trial.
    """
    world, body = fleet.world, b"" if document is None else json.dumps(document).encode()
    asking = asyncio.ensure_future(world.fetch(method, path, {"X-Consul-Token": MASTER}, body))
    answered = set()
    while not (await asyncio.wait([asking], timeout=0.002))[0]:
        if not (trial := fleet.state.trial):
            continue
        if trial not in answered:
            answered.add(trial)
            if meanwhile:
                await meanwhile()
            for each in (each for each in fleet.holders if isinstance(each, Agent) and each.is_running):
                verdict = (verdicts or {}).get(each.id) or (verdicts or {}).get(each.service, "Accepts")
                each.extra = {**each.extra, "Trial": trial, "Verdict": verdict}
                await each.report()
        await world.clock.advance(0.5)
    return asking.result()


async def configure(fleet, settings, query="", verdicts=None, **options):
    return await with_trial(fleet, "PATCH", f"{CA}/configuration?{query}", {"Config": settings}, verdicts, **options)


async def to_mldsa(fleet, **settings):
    """Rotate to an ML-DSA root, whatever the holders are, and let the agents follow."""
    plan = read(await configure(fleet, MLDSA | settings, "allow-unchecked"))
    await fleet.pass_time(1)
    return plan


def key_of(chain):
    """Return type and bits of the key of the first certificate."""
    return key_info(x509.load_pem_x509_certificate(chain.encode()).public_key())
