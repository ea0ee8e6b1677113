"""In a large fleet, all readers share a census during its pause, and only a fresh census permits a step."""

import asyncio
from contextlib import asynccontextmanager
from itertools import pairwise

import pytest

from caserver.pki.certificates import describe
from caserver.pki.effect_report import tag_of_id
from caserver.server.authority.rotation.revocation_progress import Move
from caserver.server.authority.rotation.revocation_reports import Assessor
from caserver.server.daemon.supervision import Supervisor
from caserver.server.holders.census_keeper import PAUSES_AT_REST, CensusKeeper
from caserver.server.holders.reported import GRACE
from caserver.server.node.survey import UNREAD_FOR, Surveyor
from tests.testkit.api.acl_world import put
from tests.testkit.api.led_fleet import QUIET, led_fleet, names
from tests.testkit.api.revoking import REPORT, read
from tests.testkit.doubles.fakes import settle
from tests.testkit.rigs.receipts import record_leaves
from tests.testkit.waiting import HANG_LIMIT

pytestmark = pytest.mark.slow

SERVICES = 100  # of one agent; a report has at most so many
AGENTS = 20
HOLDERS = SERVICES * AGENTS
PAUSE = 1  # second for which a census of so many holders lasts
REPORTER = "c" * 16


class Crowd:
    """Agents with many services. They get their leaves without signatures, and report what one real agent has in effect."""

    def __init__(self, fleet, model):
        self.fleet = fleet
        self._model = model
        self._agents = []
        self.censuses = 0
        self.before_census = None
        node = fleet.world.node
        censuses = CensusKeeper(node.log, census=self._census, records=node.receipts, clock=node.clock)
        self.surveyor = Surveyor(node.log, node.receipts, censuses, node.clock)
        self._assessor = Assessor(
            node.log,
            census=self._census,
            censuses=censuses,
            reissued=node.receipts.reissued,
            pod_leaves=node.receipts.pod_leaves,
            gate=node.gate,
            clock=node.clock,
        )

    async def _census(self, state, *, always):
        self.censuses += 1
        if self.before_census:
            await self.before_census()
        return await self.fleet.world.node.receipts.census(state, always=always)

    async def assess(self, **options):
        """Assess the holders as the leader does."""
        return await self._assessor.assess(self.fleet.state, **options)

    async def start(self, number):
        world = self.fleet.world
        services = [f"service-{number}-{place}" for place in range(SERVICES)]
        identities = [{"ServiceName": service} for service in services]
        token = read(await put(world, "/v1/acl/token", {"ServiceIdentities": identities}))
        holder = f"token {token['AccessorID']} on agent-{number}"
        for leaf in record_leaves(world, *services):
            world.node.receipts.note(leaf, holder)
        world.node.receipts.presence.begin(holder, REPORTER)
        self._agents.append((token["SecretID"], services, leaf.not_after))
        await self.follow(number)

    async def follow(self, *numbers, obstacle=""):
        model = self._model
        await model.follow()
        effect = {"Roots": [tag_of_id(describe(pem).id) for pem in model.roots], "Path": [*map(tag_of_id, model.path)]}
        effect |= {"Confirmed": True, "Verified": True, "Obstacle": obstacle}
        for number in numbers:
            token, services, expires_at = self._agents[number]
            entries = [effect | {"Service": service, "ExpiresAt": expires_at} for service in services]
            body = {"Reporter": REPORTER, "Services": entries}
            assert (await put(self.fleet.world, f"{REPORT}?holder=agent-{number}", body, token)).status == 200


@asynccontextmanager
async def crowded():
    async with led_fleet() as fleet:
        await fleet.checked("stolen")
        crowd = Crowd(fleet, await fleet.checked("model"))
        for number in range(AGENTS):
            await crowd.start(number)
        await fleet.pass_time(QUIET)
        yield crowd


@asynccontextmanager
async def revoking():
    """Begin a revocation whose steps the test requests, and take the first census."""
    async with crowded() as crowd:
        read(await crowd.fleet.ask({"host": "stolen"}))
        await crowd.follow()
        assert (await crowd.assess()).report.holders_behind == HOLDERS
        yield crowd


async def test_the_leader_and_the_signals_share_one_census_in_each_pause():
    async with revoking() as crowd:
        await crowd.follow(0)
        assessment, survey = await crowd.assess(), await crowd.surveyor.current(exact=True)
        assert (assessment.report.holders_behind, len(survey.evidence.behind), crowd.censuses) == (HOLDERS, HOLDERS, 1)

        crowd.fleet.world.clock.jump(PAUSE)
        survey, assessment = await crowd.surveyor.current(exact=True), await crowd.assess()

        left = HOLDERS - SERVICES
        assert (assessment.report.holders_behind, len(survey.evidence.behind), crowd.censuses) == (left, left, 2)


async def test_a_kept_census_that_has_missed_a_failure_permits_no_step():
    async with revoking() as crowd:
        await crowd.follow(*range(AGENTS))
        crowd.fleet.world.clock.jump(QUIET)
        assert (await crowd.assess()).move is Move.SHORTEN

        shown = await crowd.assess(is_for_display=True)
        assert (shown.report.holders_behind, shown.move, shown.report.may_withdraw) == (0, Move.WAIT, False)
        assert crowd.censuses == 2

        async def fall_back():  # as if the report had reached only another server
            await crowd.fleet.holders[1].report(Roots=[], Path=[], Obstacle="CommandFailed")

        crowd.before_census = fall_back
        assessment = await crowd.assess()

        assert (assessment.move, assessment.report.holders_behind) == (Move.WAIT, 1)


async def test_a_reported_failure_shows_after_the_pause():
    async with revoking() as crowd:
        await crowd.follow(0, obstacle="CommandFailed")
        crowd.fleet.world.clock.jump(PAUSE)

        assert (await crowd.assess()).report.details.blockers.total == SERVICES


async def test_readers_do_not_wait_for_a_slow_census():
    async with led_fleet(dev=False, leader="n2") as fleet:
        await fleet.checked("stolen")
        await fleet.checked("slow")
        await fleet.finish(host="stolen")
        await fleet.world.clock.advance(1)
        hangs = asyncio.Event()

        class Hanging:
            node = fleet.world.node

            async def execute(self, *_):
                hangs.set()
                await asyncio.Event().wait()

        fleet.world.hop.servers["n1"] = Hanging()
        await fleet.world.clock.advance(0.9)  # a census waits a second for that server
        await hangs.wait()

        assert (await asyncio.wait_for(fleet.status(), HANG_LIMIT))["HoldersBehind"] == 1
        await fleet.world.clock.advance(1)


async def test_force_does_not_wait_for_a_kept_census_of_holders_that_have_become_silent():
    async with revoking() as crowd:
        await crowd.fleet.world.clock.advance(QUIET + GRACE)
        assert ((await crowd.assess()).move, crowd.censuses) == (Move.WAIT, 2)
        assert ((await crowd.assess()).move, crowd.censuses) == (Move.WAIT, 2)

        assert (await crowd.assess(force=True)).move is Move.SHORTEN


async def test_the_leader_finishes_when_the_last_agent_has_followed_each_step():
    async with crowded() as crowd:
        fleet = crowd.fleet
        await fleet.finish(host="stolen")
        for step in ("rotate", "shorten", "withdraw"):
            await crowd.follow(*range(1, AGENTS))
            await fleet.world.clock.advance(5)
            status = await fleet.status()
            assert (status["Step"], status["HoldersBehind"], names(status["Blockers"])) == (step, SERVICES, [])

            await crowd.follow(0)
            await fleet.world.clock.advance(2 * PAUSE)

        status = await fleet.status()
        assert (status["RootIDs"], status["Verified"]) == ([], HOLDERS + 1)


async def test_only_a_fresh_census_tells_an_exact_reader_that_all_have_moved():
    async with crowded() as crowd:
        read(await put(crowd.fleet.world, "/v1/connect/ca/rotate"))
        await crowd.fleet.holders[0].follow()
        await crowd.follow(*range(AGENTS))
        assert (await crowd.fleet.survey())["HoldersBehind"] == 0

        await crowd.fleet.holders[1].report(Roots=[], Path=[], Obstacle="CommandFailed")

        assert (await crowd.fleet.survey())["HoldersBehind"] == 1


async def test_steady_reports_rarely_cause_a_census_at_rest():
    async with crowded() as crowd:
        clock = crowd.fleet.world.clock
        await crowd.fleet.pass_time(QUIET)
        for _ in range(2 * PAUSES_AT_REST * PAUSE):
            await crowd.follow(0)
            await crowd.surveyor.current()
            clock.jump(1)

        assert crowd.censuses == 2


async def test_only_a_fresh_census_starts_the_settle_time():
    async with crowded() as crowd:
        clock = crowd.fleet.world.clock
        await crowd.fleet.finish(host="stolen", settle="20s")
        await crowd.follow(*range(AGENTS))
        await crowd.surveyor.current()
        await crowd.assess(is_for_display=True)
        clock.jump(5)

        waits = (await crowd.assess()).report.details.waits

        assert [wait.seconds for wait in waits] == [20]


async def test_a_caller_that_takes_the_steps_always_reads_that_it_may_go_on():
    async with revoking() as crowd:
        await crowd.follow(*range(AGENTS))
        await crowd.fleet.world.clock.advance(QUIET)

        for _ in range(4):
            await crowd.fleet.world.clock.advance(2)
            assert (await crowd.fleet.status())["MayWithdraw"]


async def test_the_background_counts_a_large_fleet_only_while_somebody_reads_the_result():
    async with crowded() as crowd, Supervisor().running("survey", crowd.fleet.world.node.surveyor.run):
        world = crowd.fleet.world
        surveyor = world.node.surveyor
        round_time = PAUSES_AT_REST * PAUSE + 1

        async def censuses_after(obstacle):
            before = surveyor.taken
            await crowd.follow(0, obstacle=obstacle)
            await world.clock.advance(round_time)
            return surveyor.taken - before

        await world.clock.advance(round_time)
        assert await censuses_after("WriteFailed") == 0
        assert len((await surveyor.latest()).failing) == SERVICES
        await world.clock.advance(QUIET)
        assert await censuses_after("") == 1

        world.clock.jump(UNREAD_FOR)
        await world.clock.advance(round_time)

        assert await censuses_after("WriteFailed") == 0


async def step_of(fleet):
    await settle()
    return (await fleet.status())["Step"] if fleet.state.revocation.is_open else "ended"


async def test_the_last_report_ends_the_pause_and_each_step_needs_one_census():
    async with crowded() as crowd:
        fleet = crowd.fleet
        await fleet.finish(host="stolen")
        await fleet.pass_time(QUIET)
        taken = fleet.world.node.surveyor.taken
        for step, following in pairwise(("rotate", "shorten", "withdraw", "ended")):
            await crowd.follow(*range(1, AGENTS))
            assert await step_of(fleet) == step

            await crowd.follow(0)
            assert await step_of(fleet) == following

        assert (await fleet.status())["Verified"] == HOLDERS + 1
        assert fleet.world.node.surveyor.taken == taken + 3


async def test_reports_that_confirm_nothing_new_cause_no_census():
    async with crowded() as crowd:
        fleet = crowd.fleet
        await fleet.finish(host="stolen")
        await crowd.follow(*range(AGENTS))
        fleet.holders[1].obstacle = "CommandFailed"
        await fleet.pass_time(QUIET)
        assert await step_of(fleet) == "shorten"
        await crowd.follow(*range(AGENTS))
        await fleet.pass_time(QUIET)
        taken = fleet.world.node.surveyor.taken

        for _ in range(3):
            await crowd.follow(0)
            await fleet.holders[1].report()
            await settle()

        assert fleet.world.node.surveyor.taken == taken


async def test_the_leader_counts_rarely_while_it_awaits_reports():
    async with crowded() as crowd:
        await crowd.fleet.finish(host="stolen")
        taken = crowd.fleet.world.node.surveyor.taken

        await crowd.fleet.world.clock.advance(9 * PAUSE)

        assert crowd.fleet.world.node.surveyor.taken == taken + 2


async def test_the_leader_does_not_await_the_report_of_a_skipped_holder():
    async with crowded() as crowd:
        fleet = crowd.fleet
        await fleet.stop(await fleet.checked("off"))
        await fleet.finish("skip-away", host="stolen")
        await fleet.pass_time(100)
        assert await step_of(fleet) == "rotate"

        await crowd.follow(*range(AGENTS))

        assert await step_of(fleet) == "shorten"


async def test_a_manual_withdrawal_counts_the_holders_anew():
    async with crowded() as crowd:
        world = crowd.fleet.world
        former = crowd.fleet.state.active_root.id
        read(await put(world, "/v1/connect/ca/rotate"))
        await world.node.surveyor.current()
        taken = world.node.surveyor.taken

        read(await put(world, f"/v1/connect/ca/withdraw?root={former}"))

        assert world.node.surveyor.taken > taken
