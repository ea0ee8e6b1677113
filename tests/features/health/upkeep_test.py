"""A failed cleanup or renewal of the intermediate is pending from the first attempt, and a failure if it lasts."""

from datetime import timedelta

import pytest

from caserver.health.faults import Fault
from caserver.health.ready_codes import GRACE
from caserver.server.acl.permissions import Caller
from caserver.server.authority.clock_guard import STEADY
from caserver.server.internode.releases import Release
from caserver.server.operations.health import ReadCondition
from tests.features.health.site import FORMER, REFUSED, site_of
from tests.testkit.api.acl_world import get, put
from tests.testkit.api.revoking import read
from tests.testkit.rigs.external_provider import vault
from tests.testkit.rigs.nodes import CLUSTER_ID, operator_root

pytestmark = pytest.mark.slow

RELEASED = Release("0.5.0", 5)  # it shares conditions, but they lack cleanups and renewals
AT_EACH_ROLE = pytest.mark.parametrize("node", ["n1", "n2"])


def steady_site(node="n1", **options):
    """Return a site whose leader trusts its clock, so that it attempts cleanups."""
    return site_of(node, age=STEADY, cluster_id=CLUSTER_ID, **options)


async def configure(site, provider, config):
    read(await put(site.world, "/v1/connect/ca/configuration", {"Provider": provider, "Config": config}))


async def cleanups(site):
    return read(await get(site.world, "/v1/connect/ca/cleanup"))["Cleanups"]


async def fail_a_cleanup(site, key_type="ec-256"):
    """Replace the root, and return the ID of its cleanup just after the first attempt."""
    site.provider.failures["cleanup"] = REFUSED
    known = {each["ID"] for each in await cleanups(site)}
    await configure(site, "consul", operator_root(key_type))
    await site.world.clock.advance(11)
    (added,) = {each["ID"] for each in await cleanups(site)} - known
    return added


async def fail_a_renewal(site):
    """Let Vault sign leaves but no intermediate, and return just after the first attempt."""
    refusals = []

    def refuse(action):
        if action == "vault make intermediate":
            refusals.append(action)
            raise REFUSED

    site.vault.intermediate_life = timedelta(hours=2)
    await configure(site, "vault", vault(LeafCertTTL="1h"))
    site.vault.step = refuse
    for _ in range(1000):
        if refusals:
            return
        await site.world.clock.advance(5)
    pytest.fail("no renewal was attempted")


async def findings(site, *codes):
    return [each for each in (await site.checks())["Findings"] if each["Code"] in codes]


async def severities_of(site, *codes):
    return [each["Severity"] for each in await findings(site, *codes)]


@AT_EACH_ROLE
async def test_a_failed_cleanup_is_pending_and_then_a_failure(node):
    async with steady_site(node) as site:
        await fail_a_cleanup(site)

        assert await severities_of(site, "CleanupOwed", "CleanupHeld") == ["pending"]
        assert await site.of_metric() == {"CleanupOwed": "pending"}
        assert (await site.run("status"))[0] == 2
        assert "permission denied" in (await cleanups(site))[0]["Reason"]

        await site.world.clock.advance(GRACE)

        assert await severities_of(site, "CleanupOwed", "CleanupHeld") == ["failure"]
        assert await site.of_metric() == {"CleanupOwed": "failure"}


@AT_EACH_ROLE
async def test_a_cleanup_that_succeeds_at_the_second_attempt_is_never_a_failure(node):
    async with steady_site(node) as site:
        await fail_a_cleanup(site)
        assert await site.of_route() == {"CleanupOwed": "pending"}

        site.provider.failures.clear()
        await site.world.clock.advance(10)

        assert await site.of_route() == {}


@AT_EACH_ROLE
@pytest.mark.parametrize("winner", ["n1", "n3"])
async def test_a_cleanup_that_has_failed_for_minutes_stays_visible_after_an_election(node, winner):
    async with steady_site(node) as site:
        await fail_a_cleanup(site)
        assert site.world.hop.servers[winner].authority.clock_guard.fault() is None  # a daemon watches from its start
        await site.world.clock.advance(200)

        site.world.leader_log.step_down()
        await site.world.clock.advance(1)
        site.world.hop.servers[winner].node.log.become_leader()
        await site.world.clock.advance(5)

        assert await severities_of(site, "CleanupOwed", "CleanupHeld") == ["pending"]
        await site.world.clock.advance(GRACE)
        assert await severities_of(site, "CleanupOwed", "CleanupHeld") == ["failure"]


@AT_EACH_ROLE
async def test_a_new_failure_of_a_cleanup_does_not_hide_an_old_one(node):
    async with steady_site(node) as site:
        old = await fail_a_cleanup(site)
        await site.world.clock.advance(GRACE)
        new = await fail_a_cleanup(site, "ec-384")

        failed, further = await findings(site, "CleanupOwed", "CleanupHeld")

    assert (failed["Severity"], old in failed["Result"]) == ("failure", True)
    assert (new in further["Remedy"], "permission denied" in further["Result"]) == (True, True)


@AT_EACH_ROLE
async def test_a_failed_renewal_is_pending_and_then_a_failure(node):
    codes = "IntermediateExpiring", "RenewalFails"
    async with site_of(node) as site:
        await fail_a_renewal(site)
        assert await severities_of(site, *codes) == ["pending", "pending"]

        await site.world.clock.advance(GRACE)

        assert await severities_of(site, *codes) == ["failure", "failure"]


async def test_a_pending_renewal_of_the_intermediate_does_not_excuse_that_of_a_token():
    async with site_of() as site:
        now = site.world.clock.now().timestamp()
        site.vault.problems = (Fault("VaultTokenExpiring", "cannot be renewed"),)
        site.vault.token_renews_at, site.vault.token_expires_at = now, now + timedelta(days=60).total_seconds()
        await fail_a_renewal(site)

        found = {each["Subject"]: each["Severity"] for each in await findings(site, "RenewalFails")}

    assert found == {"Vault token": "failure", "Intermediate certificate": "pending"}


@pytest.mark.parametrize("leader", [RELEASED, Release("0.4.0", 4)], ids=["0.5.0", "0.4.0"])
async def test_a_follower_shows_the_failure_of_an_older_leader_which_tells_no_age(leader):
    # The leader takes the follower for 0.5.0, too, so it sends the condition of that release.
    async with steady_site("n2", releases={"n1": leader, "n2": RELEASED}) as site:
        await fail_a_cleanup(site)

        assert await severities_of(site, "CleanupOwed", "CleanupHeld") == ["failure"]


async def test_a_follower_of_release_0_5_0_gets_no_fault_that_it_would_show_twice():
    async with steady_site(releases={"n2": RELEASED}) as site:
        await fail_a_cleanup(site)

        request = ReadCondition(tries=False, names_methods=False)
        answer = await site.world.hop.servers["n1"].execute(Caller(source="n2"), request)

        assert answer.condition.faults == ()
        assert "CleanupOwed" in (await get(site.world, "/v1/operator/autopilot/health")).text


@AT_EACH_ROLE
async def test_before_the_end_of_an_upgrade_a_failed_cleanup_is_pending_and_then_a_failure(node):
    async with steady_site(node, releases=FORMER) as site:
        await fail_a_cleanup(site)
        seen = []
        for _ in range(3):
            seen += await severities_of(site, "CleanupOwed", "CleanupHeld")
            await site.world.clock.advance(GRACE / 2 + 1)

    assert seen == ["pending", "pending", "failure"]
