"""Each server tells all its faults with their remedies, and the verdict shows each fault once."""

from datetime import timedelta

import pytest
from msgspec import UNSET
from msgspec.structs import replace

from caserver.cli.frame.waiting import local_time
from caserver.common.environment import release
from caserver.errors import ProviderUnavailable
from caserver.health.faults import Fault
from caserver.health.ready_codes import GRACE
from caserver.remedies import outside
from caserver.server.acl.permissions import Caller
from caserver.server.internode.releases import Release
from caserver.server.operations.health import ReadCondition
from caserver.server.providers.ports import Health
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


async def test_a_trial_that_a_wrong_clock_prevents_has_the_remedy_for_that_clock():
    async with site_of() as site:
        await site.checks("?try")
        site.world.clock.set_wall(3600)
        await site.world.clock.advance(2)

        remedies = {each["Code"]: each["Remedy"] for each in (await site.checks("?try"))["Findings"]}

    assert remedies["SigningNotChecked"].startswith("check the clock of n1")


async def test_a_renewal_that_fails_has_the_remedy_of_its_cause():
    async with site_of() as site:
        ending = Fault("VaultTokenExpiring", "cannot be renewed", outside("write a new token"))
        site.provider.health = Health(2.0, (ending,), site.world.clock.now().timestamp() + 60 * 86400)

        remedies = {each["Code"]: each["Remedy"] for each in (await site.checks("?try"))["Findings"]}

    assert remedies["RenewalFails"] == "write a new token"


@pytest.mark.parametrize("look", ["status", "doctor"])
async def test_each_command_of_a_remedy_has_the_flags_by_which_the_user_has_reached_the_servers(look):
    async with site_of() as site:
        root = site.fleet.state.active_root.id
        await site.run(f"roots distrust {root}")
        flag = f"-http-addr={site.environ['CONSUL_HTTP_ADDR']}"

        _, printed = await site.run(f"{look} {flag}")

    assert f"`caserver roots withdraw -dry-run {root} {flag}`" in printed
    assert f"caserver roots withdraw {root} {flag}\n" in printed


async def test_an_expired_https_certificate_is_not_also_one_that_expires():
    now = local_time()
    async with site_of(certificate=(now - timedelta(days=9), now - timedelta(days=1))) as site:
        codes = set(await site.of_route())

    assert codes & {"CertificateInvalid", "CertificateExpires"} == {"CertificateInvalid"}


@pytest.mark.parametrize(("ahead", "found"), [(30.0, {}), (40.0, {"ClockSkew": "failure"})])
async def test_a_clock_that_is_far_from_the_leaders_fails_although_its_server_trusts_it(ahead, found):
    async with site_of() as site:
        raft = site.world.node.raft
        raft.unhealthy["n3"] = replace((await raft.status()).peers["n3"], clock_ahead=ahead)

        assert await site.of_route() == found
