"""Some builds of Java crash when they compare an IPv4 address with ::/0. Whichever of the two comes second gets a warning."""

from ipaddress import ip_network

import pytest
from cryptography import x509

from tests.testkit.api import granting
from tests.testkit.api.acl_world import put
from tests.testkit.api.granting import AUTH, CA, grant, invite
from tests.testkit.api.revoking import read
from tests.testkit.builders.company import Company

world = granting.world
CRASH = "can crash when it compares IP:10.0.0.1 with the Name Constraint IP:::/0"


def excluding(*ranges):
    return {"extensions": [(x509.NameConstraints(None, [x509.IPAddress(ip_network(each)) for each in ranges]), True)]}


async def install(world, own, upper=None):
    """Return the warnings about Java."""
    top, csr = Company.root(world.clock.now()), read(await put(world, f"{CA}/csr"))["CSR"]
    middle = top.below(**upper or {})
    chain = middle.sign(csr, **own) + middle.pem + top.pem
    plan = read(await world.fetch("PUT", f"{CA}/install-chain?plan", AUTH, chain.encode()))
    assert (await world.fetch("PUT", f"{CA}/install-chain", AUTH, chain.encode())).status == 200
    return " ".join(each for each in plan["Warnings"] if "Java" in each)


@pytest.mark.parametrize(("excluded", "warns"), [("::/0", True), ("2001:db8::/32", False), ("192.0.2.0/24", False)])
async def test_an_address_for_a_service_or_a_host(world, excluded, warns):
    assert await install(world, excluding(excluded)) == ""

    of_service = read(await grant(world, IPAddresses=["10.0.0.1"], Shared=True))
    of_host = read(await invite(world, "web", HostName="h", IPAddresses=["10.0.0.2"]))

    assert (CRASH in str(of_service), "can crash" in str(of_host)) == (warns, warns)


async def test_a_chain_after_the_address(world):
    read(await grant(world, IPAddresses=["10.0.0.1"]))

    assert CRASH in await install(world, excluding("::/0"))


@pytest.mark.parametrize(("upper", "warns"), [(None, False), (excluding("0.0.0.0/0", "::/0"), True)])
async def test_java_compares_the_ranges_only_if_two_cas_have_some(world, upper, warns):
    assert ("can crash" in await install(world, excluding("0.0.0.0/0", "::/0"), upper)) == warns
