"""Rules and CSRs with which a service asks for a signature."""

from __future__ import annotations

from caserver.pki.csr import make_csr
from caserver.pki.spiffe import ServiceID
from tests.testkit.api.world import World
from tests.testkit.keys import private_key


def rules(service: str) -> str:
    return f'service "{service}" {{ policy = "write" }}'


def csr(world: World, service: str) -> str:
    domain = world.log.state.trust_domain
    assert domain is not None
    return make_csr(private_key("ec-256"), ServiceID(domain, "dc1", service).uri)
