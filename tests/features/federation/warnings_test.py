"""The warnings of `partners add`."""

import pytest
import pytest_asyncio

from tests.testkit.api.acl_world import put
from tests.testkit.api.partners import internet
from tests.testkit.api.revoking import read
from tests.testkit.rigs.nodes import operator_root


@pytest_asyncio.fixture
async def net():
    async with internet() as found:
        yield found


async def test_adding_a_partner_with_our_root_warns(net):
    us = await net.cluster("us")
    pem = operator_root("ec-256", trust_domain=us.domain, start=net.clock.now())
    read(await put(us.world, "/v1/connect/ca/configuration", {"Provider": "consul", "Config": pem}))

    answer = read(await us.add(TrustDomain="eu.example", Profile="file", Bundle=pem["RootCert"]))

    assert "each can sign the identities of the other" in answer["Warnings"][-1]


@pytest.mark.parametrize(("theirs", "is_equal"), [("mesh.internal", True), ("eu.internal", False)])
async def test_adding_a_partner_with_our_dns_domain_warns(net, theirs, is_equal):
    us, eu = await net.cluster("us"), await net.cluster("eu")
    for side, domain in ((us, "mesh.internal"), (eu, theirs)):
        config = {"Provider": "consul", "Config": {"LeafDNSNames": f"{{service}}.{domain}"}}
        read(await put(side.world, "/v1/connect/ca/configuration", config))

    warnings = read(await us.add(eu))["Warnings"]

    assert any("both clusters name their services SERVICE.mesh.internal" in each for each in warnings) is is_equal
