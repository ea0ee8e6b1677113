"""Route, commands and metric give one severity, at the leader and at a follower."""

import asyncio
import re
from datetime import timedelta
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from caserver.cli import main
from caserver.cli.ca.checkup import Checkup
from caserver.cli.ca.outcome import await_outcome
from caserver.cli.calls.api import API
from caserver.cli.frame.flags import Parsed
from caserver.cli.frame.waiting import local_time
from caserver.errors import NotLeader, ProviderUnavailable
from caserver.health.faults import Fault
from caserver.health.ready_codes import ELECTION_GRACE, GRACE
from caserver.server.api.checks.gathering import follows_same_leader
from caserver.server.daemon.supervision import Supervisor
from caserver.server.node.frames import encode_answer
from caserver.server.node.survey import REFRESH
from caserver.server.operations.ca import DROP_AFTER
from caserver.server.operations.cluster import ReadAt, ReadIndex
from caserver.server.providers.ports import Health
from caserver.server.raft.ports import Leadership
from tests.features.health.site import DOWN, FORMER, METRICS, REFUSED, site_of
from tests.testkit.api.acl_world import MASTER, get, put, secret_of
from tests.testkit.api.revoking import Agent, read
from tests.testkit.api.world import running
from tests.testkit.builders import jwts
from tests.testkit.doubles.fakes import settle
from tests.testkit.doubles.scripted import scripted_server


@pytest.mark.quick(cases=1)
async def test_a_healthy_cluster_has_signed_a_trial_leaf(site):
    assert await site.agreed() == {}

    assert "n1 has signed a trial leaf; n2, n3 could take over" in (await site.run("doctor"))[1]
    assert "trial leaf" not in (await site.run("connect ca doctor"))[1]
    assert "sign_leaves" in site.provider.calls


@pytest.mark.slow
@pytest.mark.parametrize(
    ("member", "code"), [("sign_leaves", "SigningFails"), ("check_credentials", "CannotSignAsLeader")]
)
async def test_failed_trials_are_pending_and_then_a_failure_until_one_succeeds(site, member, code):
    await site.world.clock.advance(2)
    site.provider.failures[member] = REFUSED
    assert await site.of_command("doctor -wait=0s") == {code: "pending"}
    assert await site.agreed() == {code: "pending"}
    assert (await site.checks())["Verdict"] == "unknown"
    assert "Degraded" not in read(await get(site.world, "/v1/operator/autopilot/health"))

    await site.world.clock.advance(GRACE)

    assert await site.agreed() == {code: "failure"}
    results = [found["Result"] for found in (await site.checks())["Findings"] if found["Code"] == code]
    assert sorted(re.findall(r"\bn\d\b", " ".join(results))) == (["n1"] if code == "SigningFails" else ["n2", "n3"])
    assert "has signed" not in (await site.run("doctor"))[1]
    assert code in (await get(site.world, "/v1/operator/autopilot/health")).text  # for commands of older releases
    assert read(await get(site.world, "/v1/status/ready"))["Degraded"] == []
    site.provider.failures.clear()
    await site.world.clock.advance(3)
    assert await site.agreed() == {}


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize(
    ("changes", "found"),
    [
        ({}, {"ServerUnreachable": "pending"}),
        ({"last_contact": GRACE}, {"ServerUnreachable": "failure"}),
        ({"last_contact": None, "steady_for": 2.0}, {"ServerUnreachable": "pending"}),
        ({"last_contact": None}, {"ServerUnreachable": "failure"}),
        ({"connected": True}, {"ServerBehind": "pending"}),
        ({"connected": True, "last_contact": GRACE}, {"ServerUnreachable": "failure"}),
        ({"connected": True, "last_contact": 0.0, "voter": False, "steady_for": 2.0}, {"NotAVoter": "pending"}),
        ({"connected": True, "last_contact": 0.0, "voter": False}, {"NotAVoter": "failure"}),
    ],
)
async def test_a_server_fails_only_if_its_fault_outlasts_a_restart(site, changes, found):
    site.world.rafts["n1"].unhealthy["n3"] = replace(DOWN, **changes)

    assert await site.agreed() == found
    assert (await site.checks())["Findings"][0]["Subject"] == "n3"
    assert (await site.run("doctor -wait=0s"))[0] == 1  # a script must not stop the next server


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize(
    ("outcome", "severity", "pauses"), [(None, None, 1), (GRACE, "failure", 1), (1.0, "pending", 3)]
)
async def test_doctor_waits_for_the_outcome_of_a_pending_fault(outcome, severity, pauses):
    async with site_of(age=100, surveys=False) as site:
        raft = site.world.rafts["n1"]
        raft.unhealthy["n3"] = DOWN
        paused = []

        def pause(seconds):
            paused.append(seconds)
            raft.unhealthy = {"n3": replace(DOWN, last_contact=outcome)} if outcome else {}

        api = API(Parsed({}, ()), site.environ)
        checks = await asyncio.to_thread(
            lambda: await_outcome(Checkup(api), 3, lambda *_: None, pause, lambda: sum(paused))[1].checks
        )

    assert {check.code: check.severity for check in checks}.get("ServerUnreachable") == severity
    assert len(paused) == pauses
    assert site.world.node.surveyor.taken == 2  # for the first and the last look


@pytest.mark.parametrize("value", ["soon", "-1s", "2h"])
def test_a_wrong_wait_is_refused(capsys, value):
    assert main(["doctor", f"-wait={value}"], {}) == 1
    assert f'"{value}" for -wait: use a duration' in capsys.readouterr().err


@pytest.mark.slow
async def test_a_server_without_a_leader_answers(site):
    site.world.log.step_down()
    await settle()
    assert await site.agreed() == {"NoLeader": "pending"}

    await site.world.clock.advance(ELECTION_GRACE)

    assert await site.agreed() == {"NoLeader": "failure"}
    assert [part["Reason"] for part in (await site.checks())["NotChecked"]] == ["no leader is known"]
    assert 'code="NotChecked"' in (await get(site.world, METRICS)).text


@pytest.mark.slow
async def test_a_rotation_without_cross_signing_has_one_verdict(site):
    await site.world.clock.advance(100)
    agent = await site.fleet.agent("web-1")
    await put(site.world, "/v1/connect/ca/rotate?without-cross-signing")
    assert (await site.agreed())["FormerRootsUnreached"] == "failure"

    await agent.follow()
    await site.world.clock.advance(REFRESH)

    assert await site.agreed() == {"ChainsDoubtful": "warning"}


@pytest.mark.slow
async def test_a_failing_reload_is_a_failure_until_its_repair(site):
    await site.world.clock.advance(100)
    agent = await site.fleet.agent("web-1")
    assert await site.agreed() == {}

    await agent.report(Obstacle="CommandFailed")
    await site.world.clock.advance(REFRESH)
    assert (await site.agreed())["HolderFails"] == "failure"

    await agent.report()
    await site.world.clock.advance(REFRESH)
    assert await site.agreed() == {}


@pytest.mark.slow
async def test_every_signal_learns_of_a_holder_that_would_block_a_revocation(site):
    await site.world.clock.advance(100)
    assert await site.agreed() == {}

    async with Supervisor().running("presence", site.world.node.receipts.presence.run):
        await Agent(site.world, "db", MASTER).follow()
        await site.world.clock.advance(100)

    assert await site.agreed() == {"RevocationBlocked": "warning"}


async def test_status_needs_three_requests_and_no_second_census(site):
    await site.world.clock.advance(100)
    await site.fleet.agent("web-1")
    await site.run("status")
    node = site.world.node
    censuses = node.surveyor.taken
    node.requests.clear()

    await site.run("status")

    assert node.requests.total() == 3
    assert node.surveyor.taken == censuses


async def test_a_token_sees_only_what_it_may_read(site):
    await site.fleet.agent("web-1")
    token = await secret_of(site.world, 'operator = "read"')

    found = await site.checks("?details", token)

    assert (found["Verdict"], found["Details"]["Hosts"]) == ("unknown", None)
    assert found["NotChecked"] == [{"Subject": "the hosts", "Reason": "the token lacks acl:read", "Code": "NoACLRead"}]
    assert "backups" in str(found["Findings"])
    assert "writes no automatic backups" not in str(found)
    assert "the hosts: the token lacks acl:read" in (await site.run("doctor", token))[1]
    assert (await site.checks("?details"))["Details"]["Hosts"]["Joined"] == 1


async def test_the_token_of_prometheus_gets_all_codes(site):
    site.world.rafts["n1"].unhealthy["n3"] = DOWN
    token = await secret_of(site.world, 'agent_prefix "" { policy = "read" }')

    assert await site.of_metric(token) == {"ServerUnreachable": "pending"}


async def test_a_server_that_does_not_tell_its_trials_lets_no_script_go_on(site):
    del site.world.hop.servers["n3"]

    code, printed = await site.run("doctor -wait=0s")

    assert (code, "could take over" in printed) == (1, False)
    assert await site.agreed() == {"ServerSilent": "pending"}


@pytest.mark.slow
async def test_a_fault_without_an_age_fails_if_every_look_finds_it(site):
    site.world.rafts["n1"].unhealthy["n3"] = replace(DOWN, connected=True)
    seen = []
    for pause in (0, 2 * GRACE, GRACE / 2, GRACE / 2):  # it may have ended between the first two looks
        await site.world.clock.advance(pause)
        seen.append((await site.agreed())["ServerBehind"])

    assert seen == ["pending", "pending", "pending", "failure"]


async def test_a_new_leader_makes_its_own_trial():
    async with site_of("n2") as site:
        await site.checks("?try")
        site.provider.failures["sign_leaves"] = REFUSED

        site.world.log.become_leader()
        await settle()

        assert await site.of_route() == {"SigningFails": "pending"}


async def test_a_leader_with_a_hanging_disk_does_not_blame_the_network():
    async with site_of() as site:
        site.world.rafts["n1"].silent_for = 60

        assert await site.agreed() == {"LogStalled": "failure"}


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize(
    ("days", "found"),
    [(31, {}), (29, {"ExpiresLater": "warning"}), (6, {"ExpiresSoon": "failure"}), (0.5, {"ExpiresNow": "failure"})],
)
async def test_each_alert_of_an_expiry_has_a_finding(days, found):
    ends = local_time() + timedelta(days=days + 7)  # a person must act a week earlier
    async with site_of(certificate=(ends - timedelta(days=120 if days > 7 else 60), ends)) as site:
        assert await site.agreed() == found


async def test_only_a_token_with_acl_read_learns_the_name_of_an_auth_method(site):
    with scripted_server() as issuer:
        issuer.answers("down", 503)
        config = jwts.config(JWTValidationPubKeys=None, JWKSURL=f"http://{issuer.address}/keys")
        read(await put(site.world, "/v1/acl/auth-method", {"Name": "pipelines", "Type": "jwt", "Config": config}))

        assert "auth method pipelines " in str(await site.checks("?try"))

    hidden = str(await site.checks(token=await secret_of(site.world, 'operator = "read"')))
    assert ("KeySetUnavailable" in hidden, "pipelines" in hidden) == (True, False)


async def test_a_server_without_connect_has_no_findings():
    async with running(enabled=False) as world:
        assert "caserver_findings{" not in (await world.fetch("GET", METRICS)).text


async def test_before_the_end_of_an_upgrade_a_follower_takes_a_new_outage_for_pending():
    async with site_of("n2", releases=FORMER) as site:
        await site.world.clock.advance(5)
        site.provider.failures |= dict.fromkeys(("check_health", "sign_leaves"), ProviderUnavailable("sealed"))
        await get(site.world, "/v1/agent/connect/ca/leaf/web")
        await site.world.clock.advance(3)

        assert (await site.of_route())["ProviderUnavailable"] == "pending"


@pytest.mark.slow
async def test_before_the_end_of_an_upgrade_the_fault_of_one_follower_does_not_hide_that_of_another():
    async with site_of("n2", releases=FORMER) as site:
        site.provider.failures["check_credentials"] = REFUSED
        await site.world.clock.advance(2 * GRACE)

        assert sorted(re.findall(r"(n\d) could not sign", str(await site.checks()))) == ["n2", "n3"]


@pytest.mark.slow
@pytest.mark.parametrize("node", ["n1", "n2"])
async def test_before_the_end_of_an_upgrade_every_server_shows_a_lasting_failure(node):
    async with site_of(node, releases=FORMER) as site:
        assert site.world.log.state.level == 4
        assert await site.of_route() == {}
        site.provider.failures["sign_leaves"] = REFUSED

        await site.world.clock.advance(300)

        assert await site.of_route() == {"SigningFails": "failure"}
        assert await site.of_metric() == ({"SigningFails": "failure"} if node == "n1" else {})


async def test_a_follower_that_cannot_ask_its_leader_fails():
    async with site_of("n2") as site:
        del site.world.hop.servers["n1"]

        await site.while_time_passes(site.of_metric())  # a scrape does not wait for the result

        worst = (await site.while_time_passes(site.checks()))["Findings"][0]
        assert (worst["Code"], worst["Severity"]) == ("LeaderUnreachable", "failure")
        assert await site.while_time_passes(site.of_metric()) == {"LeaderUnreachable": "failure"}


def keep_from_leader(site, server, outcome):
    """Let the requests of one server to the leader end with ``outcome``; return the leader as it was."""
    leader = site.world.hop.servers["n1"]

    async def execute(caller, request):
        return await (outcome() if caller.source == server else leader.execute(caller, request))

    site.world.hop.servers["n1"] = SimpleNamespace(node=leader.node, execute=execute)
    return leader


async def refused():
    raise NotLeader("n1 cannot be reached")


@pytest.mark.parametrize("outcome", [refused, asyncio.Future], ids=["refused", "dropped"])
async def test_every_server_names_a_follower_that_cannot_ask_its_leader(site, outcome):
    await site.checks()  # makes the first trial
    keep_from_leader(site, "n3", outcome)

    first = (await site.while_time_passes(site.checks()))["Findings"][0]
    await site.world.clock.advance(3 * GRACE)  # nobody looks meanwhile

    assert "restart it, so that another server leads" in first["Remedy"]  # Raft alone keeps a leader that hangs
    assert (first["Severity"], first["Result"]) == (
        "pending",
        "LeaderUnreachable: n3 gets no answer from the leader n1",
    )
    assert await site.while_time_passes(site.of_route()) == {"LeaderUnreachable": "failure"}


@pytest.mark.parametrize("outcome", [refused, asyncio.Future], ids=["refused", "dropped"])
async def test_an_answer_of_the_leader_ends_the_fault_of_a_follower_and_its_age(site, outcome):
    leader = keep_from_leader(site, "n3", outcome)
    await site.while_time_passes(site.checks())
    await site.world.clock.advance(3 * GRACE)

    site.world.hop.servers["n1"] = leader
    await site.world.clock.advance(DROP_AFTER + 1)
    assert await site.while_time_passes(site.of_route()) == {}

    keep_from_leader(site, "n3", refused)
    assert await site.while_time_passes(site.of_route()) == {"LeaderUnreachable": "pending"}


async def test_a_fault_of_a_follower_that_has_ended_unseen_does_not_age_the_next_one(site):
    leader = keep_from_leader(site, "n3", refused)
    await site.while_time_passes(site.checks())
    site.world.hop.servers["n1"] = leader
    await site.world.clock.advance(3 * GRACE)

    keep_from_leader(site, "n3", refused)

    assert await site.while_time_passes(site.of_route()) == {"LeaderUnreachable": "pending"}


@pytest.mark.parametrize("outcome", [refused, asyncio.Future], ids=["refused", "dropped"])
async def test_an_election_ends_the_age_of_a_followers_fault(site, outcome):
    keep_from_leader(site, "n3", outcome)
    await site.while_time_passes(site.checks())
    await site.world.clock.advance(3 * GRACE)

    site.world.leader_log.become_leader()
    await settle()

    assert (await site.while_time_passes(site.of_route()))["LeaderUnreachable"] == "pending"


async def test_the_verdict_of_a_follower_names_a_leader_that_hangs_before_the_page_gives_up():
    async with site_of("n2") as site:
        leader = site.world.hop.servers["n1"]

        async def execute(caller, request):
            return await (asyncio.Future() if isinstance(request, ReadIndex) else leader.execute(caller, request))

        site.world.hop.servers["n1"] = SimpleNamespace(node=leader.node, execute=execute)
        began = site.world.clock.monotonic()

        assert "LeaderUnreachable" in await site.while_time_passes(site.of_route())
        assert site.world.clock.monotonic() - began < 15

        await site.while_time_passes(site.of_metric())  # a scrape does not wait for the result
        await site.world.clock.advance(10)

        assert await site.while_time_passes(site.of_metric()) == {"LeaderUnreachable": "failure"}


async def test_a_leader_that_is_lost_during_a_look_is_pending(site):
    await site.checks()  # makes the first trial
    site.world.hop.before = site.world.log.step_down  # after this server has described itself

    assert await site.of_route() == {"NoLeader": "pending"}


@pytest.mark.parametrize("was_leader", [True, False], ids=["handover", "election"])
async def test_a_new_leader_during_a_scrape_is_no_failure(was_leader):
    async with site_of() as site:
        world = site.world
        await site.checks()  # makes the first trial
        if not was_leader:
            world.log.step_down()

        def elect_n2():
            world.hop.before = lambda: None
            world.hop.servers["n2"].node.log.become_leader()

        world.hop.before = elect_n2  # after n1 has decided to count the findings itself

        assert await site.of_metric() == {"LeaderUnreachable": "pending"}


async def test_a_leader_that_learns_of_its_end_from_a_scrape_is_no_failure(site):
    await site.checks()  # makes the first trial
    log = site.world.leader_log
    log.fresh_until = 0.0  # so each read needs a barrier

    def lose_quorum():
        log.unproven = True

    # The trials of both followers come first, and at a follower also its own read.
    log.tripwire.arm(4 if site.world.log is log else 5, lose_quorum)

    assert await site.of_metric() == {"LeaderUnreachable": "pending"}


async def after_the_grace(site):
    """Look without a pause until the grace is over, and return the last findings."""
    ends = site.world.clock.monotonic() + GRACE
    while site.world.clock.monotonic() < ends:
        await site.while_time_passes(site.of_route())
    return await site.while_time_passes(site.of_route())


@pytest.mark.slow
async def test_a_leader_whose_reads_fail_is_pending_and_then_a_failure():
    async with site_of() as site:
        await site.checks()  # makes the first trial
        site.world.log.fresh_until = 0.0
        site.world.log.unproven = True

        assert await site.while_time_passes(site.of_route()) == {"LeaderUnreachable": "pending"}
        assert await after_the_grace(site) == {"LeaderUnreachable": "failure"}


@pytest.mark.slow
async def test_requests_that_fail_between_elections_are_pending_and_then_a_failure():
    async with site_of("n2") as site:
        del site.world.hop.servers["n1"]
        site.world.hop.before = site.world.leader_log.become_leader  # the same server, in a new term

        await site.while_time_passes(site.of_metric())  # a scrape does not wait for the result

        assert await site.while_time_passes(site.of_route()) == {"LeaderUnreachable": "pending"}
        assert await site.while_time_passes(site.of_metric()) == {}
        assert 'code="NotChecked"' in (await site.while_time_passes(get(site.world, METRICS))).text
        assert await after_the_grace(site) == {"LeaderUnreachable": "failure"}


def test_a_leader_that_becomes_known_within_its_term_was_not_followed_before():
    before = Leadership("n2", leader=None, term=2, is_leader=False)
    now = Leadership("n2", leader="n1", term=2, is_leader=False)

    assert not follows_same_leader(before, now)
    assert not follows_same_leader(before, before)
    assert follows_same_leader(now, now)


async def test_a_leader_that_is_lost_during_a_request_is_not_unreachable(site):
    await site.checks()  # makes the first trial
    log = site.world.leader_log
    log.fresh_until = 0.0  # so each read needs a barrier
    log.tripwire.arm_at("barrier", log.step_down)

    assert await site.while_time_passes(site.of_route()) == {"NoLeader": "pending"}


async def test_separate_elections_do_not_add_up():
    async with site_of() as site:
        for _ in range(3):
            site.world.log.step_down()
            await settle()
            assert await site.of_route() == {"NoLeader": "pending"}
            site.world.log.become_leader()
            await site.world.clock.advance(GRACE / 2)


async def test_an_unfinished_first_trial_is_pending():
    async with site_of() as site:
        site.provider.hang = asyncio.Event()
        asking = asyncio.ensure_future(site.of_route())
        while "sign_leaves" not in site.provider.calls:
            await settle()

        await site.world.clock.advance(1)

        assert await asking == {"ServerSilent": "pending"}


async def test_a_follower_that_catches_up_does_not_blame_the_network():
    async with site_of("n2") as site:
        present = encode_answer(ReadAt(site.world.log.state.index))
        ahead = encode_answer(ReadAt(site.world.log.state.index + 1))
        site.world.hop.alter_answer = lambda frame: ahead if frame == present else frame

        assert await site.of_metric() == {}
        assert await site.while_time_passes(site.of_route()) == {"ServerBehind": "pending"}


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize("node", ["n1", "n2"])
@pytest.mark.parametrize("options", [{}, {"releases": FORMER}], ids=["level 5", "level 4"])
async def test_a_slow_rotation_in_vault_is_one_warning(node, options):
    async with site_of(node, **options) as site:
        now = site.world.clock.now().timestamp()
        site.provider.health = Health(
            2.0,
            problems=(Fault("VaultRootChanged", "a new default"),),
            warnings=(Fault("VaultRotationUnfinished", "a new default"),),
            token_renews_at=now,
            token_expires_at=now + 3600,
        )
        await site.world.hop.servers["n1"].authority.try_signing()

        await site.world.clock.advance(2 * GRACE)

        assert await site.of_route() == {"VaultRotationUnfinished": "warning"}
        assert str(await site.checks()).count("a new default") == 1


@pytest.mark.parametrize(("days", "code"), [(60, "RenewalFails"), (20, "RenewalFails"), (3, "ExpiresSoon")])
async def test_a_token_that_cannot_be_renewed_expires_soon_only_in_its_last_week(days, code):
    async with site_of() as site:
        ends = site.world.clock.now() + timedelta(days=days)
        site.provider.health = Health(2.0, (Fault("VaultTokenExpiring", "cannot be renewed"),), ends.timestamp())

        assert await site.of_command("doctor") == {"VaultTokenExpiring": "failure", code: "failure"}


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize(("is_connected", "last"), [(True, "failure"), (False, "pending")])
async def test_only_the_third_look_ends_a_grace_and_never_that_of_a_fault_with_an_age(site, is_connected, last):
    site.world.rafts["n1"].unhealthy["n3"] = replace(DOWN, connected=is_connected)
    seen = []
    for _ in range(3):
        seen += (await site.of_route()).values()
        await site.world.clock.advance(GRACE)

    assert seen == ["pending", "pending", last]


@pytest.mark.slow
async def test_a_renewal_that_is_due_during_a_short_outage_is_pending():
    async with site_of() as site:
        now = site.world.clock.now().timestamp()
        site.provider.health = Health(2.0, (Fault("VaultUnavailable", "down"),), now + 3600, token_renews_at=now)
        assert await site.of_command("doctor -wait=0s") == {"VaultUnavailable": "pending", "RenewalFails": "pending"}

        await site.world.clock.advance(GRACE)

        assert await site.agreed() == {"VaultUnavailable": "failure", "RenewalFails": "failure"}
