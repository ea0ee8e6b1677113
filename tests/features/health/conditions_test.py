"""Each server tells all its faults with their remedies, and the verdict shows each fault once."""

import pytest
from msgspec import UNSET

from caserver.common.environment import release
from caserver.errors import ProviderUnavailable
from caserver.health.ready_codes import GRACE
from caserver.remedies import outside
from caserver.server.acl.permissions import Caller
from caserver.server.internode.releases import Release
from caserver.server.operations.health import ReadCondition
from tests.features.health.site import site_of

PRESENT = Release(release(), 5)
SEALED = ProviderUnavailable("Vault is sealed").with_remedy(outside("unseal Vault"))
AT_EACH_ROLE = pytest.mark.parametrize("node", ["n1", "n2"])


@pytest.mark.parametrize(("asker", "is_complete"), [(PRESENT, True), (Release("0.5.0", 5), False), (None, False)])
async def test_only_a_release_that_can_read_it_gets_the_complete_condition(asker, is_complete):
    async with site_of(releases={"n2": PRESENT, "n3": PRESENT} | ({"n4": asker} if asker else {})) as site:
        request = ReadCondition(tries=False, names_methods=False)

        answer = await site.world.hop.servers["n1"].execute(Caller(source="n4"), request)

    assert (answer.complete is not UNSET) == is_complete


@AT_EACH_ROLE
async def test_the_remedy_of_a_provider_reaches_the_verdict_at_each_server(node):
    async with site_of(node) as site:
        site.provider.failures["sign_leaves"] = SEALED
        await site.world.hop.servers["n1"].authority.try_signing()
        await site.world.clock.advance(2 * GRACE)

        (found,) = (each for each in (await site.checks())["Findings"] if each["Code"] == "SigningFails")

    assert found["Result"] == "SigningFails: the leader n1 cannot sign leaves: Vault is sealed"
    assert found["Remedy"] == "unseal Vault"


@AT_EACH_ROLE
async def test_a_fault_of_the_state_is_one_finding_although_every_server_has_it(node):
    async with site_of(node) as site:
        assert (await site.run(f"roots distrust {site.fleet.state.active_root.id}"))[0] == 0

        codes = [each["Code"] for each in (await site.checks())["Findings"]]

    assert codes.count("RootDistrusted") == 1
