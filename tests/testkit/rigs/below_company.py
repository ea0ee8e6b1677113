"""An authority that goes below a company's root: its CSR, the chain, and the refusals."""

from __future__ import annotations

import pytest
import pytest_asyncio
from cryptography import x509

from caserver.errors import InvalidConfig
from caserver.server.acl.permissions import Caller
from caserver.server.operations.ca import InstallChain, MakeCSR
from tests.testkit.builders.company import Company
from tests.testkit.doubles.fakes import FakeLog
from tests.testkit.rigs.nodes import TRUST_DOMAIN, build_node, running, why_not

URI = f"spiffe://{TRUST_DOMAIN}"


def limited(permitted, excluded=None, *, critical=True):
    return {"extensions": [(x509.NameConstraints(permitted, excluded), critical)]}


async def refusal(node, chain):
    """Return the text of a refusal, which the dry run has, too."""
    planned = (await node.change(InstallChain(chain, dry_run=True))).faults
    with pytest.raises(InvalidConfig) as refused:
        await node.change(InstallChain(chain))
    assert "\n".join(planned) == refused.value.detail
    return refused.value.detail


@pytest_asyncio.fixture
async def node():
    async with running(build_node(FakeLog(), handshakes=True)) as found:
        yield found


@pytest.fixture
def company(node):
    return Company.root(node.clock.now())


async def csr(node, **options):
    return (await node.execute(Caller(), MakeCSR(**options))).csr


async def install(node, company, *above, **terms):
    """Have the CSR signed, and install it with the CAs ``above`` the company."""
    signed = company.sign(await csr(node), **terms)
    return await node.change(InstallChain("".join((company.pem, signed, *above))))


async def refusals(node, *roots):
    """Return why a new leaf fails under each listed root alone, and under each of ``roots``."""
    (leaf,) = await node.sign("web")
    pems = (*(root.pem for root in node.state.roots), *roots)
    return [why for pem in pems if (why := why_not(leaf, pem, node.clock.now()))]
