"""In a large fleet, reports replace most censuses, and only a census permits a step."""

import asyncio
from contextlib import asynccontextmanager

import pytest

from caserver.pki.certificates import describe
from caserver.pki.effect_report import tag_of_id
from caserver.server.authority.rotation.revocation_counts import Counts
from caserver.server.authority.rotation.revocation_progress import Move
from caserver.server.authority.rotation.revocation_reports import Observer
from caserver.server.daemon.supervision import Supervisor
from caserver.server.holders.reported import GRACE
from caserver.server.node.survey import UNREAD_FOR
from tests.testkit.api.acl_world import get, put
from tests.testkit.api.led_fleet import QUIET, led_fleet, names
from tests.testkit.api.revoking import REPORT, read
from tests.testkit.rigs.receipts import record_leaves
from tests.testkit.waiting import HANG_LIMIT

pytestmark = pytest.mark.slow

SERVICES = 100  # of one agent; a report has at most so many
AGENTS = 8
HOLDERS = SERVICES * AGENTS
LASTS = 8  # seconds for which a count of so many holders lasts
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
        counts = Counts(node.log, census=self._census, records=node.receipts, clock=node.clock)
        self._observer = Observer(
            node.log,
            counts=counts,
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

    async def look(self, **options):
        """Look at the holders as the leader does, and count the censuses."""
        return await self._observer.look(self.fleet.state, **options)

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
        assert (await crowd.look()).report.holders_behind == HOLDERS
        yield crowd


async def test_each_step_needs_one_census_however_often_the_leader_looks():
    async with revoking() as crowd:
        for step, move in (("shorten", Move.SHORTEN), ("withdraw", Move.WITHDRAW)):
            before = crowd.censuses
            for number in range(AGENTS):
                look = await crowd.look()
                assert (look.move, look.report.holders_behind >= HOLDERS - number * SERVICES) == (Move.WAIT, True)
                assert look.report.confirmations.confirmed + look.report.holders_behind == HOLDERS + 1
                await crowd.follow(number)
            assert crowd.censuses == before

            assert ((await crowd.look(force=True)).move, crowd.censuses) == (move, before + 1)

            read(await crowd.fleet.ask({"step": step, "force": ""}))


async def test_a_count_that_has_missed_a_failure_permits_no_step():
    async with revoking() as crowd:
        await crowd.fleet.world.clock.advance(LASTS - 1)
        await crowd.follow(*range(AGENTS))

        shown = await crowd.look(is_read=True)
        assert (shown.report.holders_behind, shown.move, shown.report.may_withdraw) == (0, Move.WAIT, False)
        assert crowd.censuses == 1

        async def fall_back():  # as if the report had reached only another server
            await crowd.fleet.holders[1].report(Roots=[], Path=[], Obstacle="CommandFailed")

        crowd.before_census = fall_back
        look = await crowd.look()

        assert (look.move, look.report.holders_behind) == (Move.WAIT, 1)


async def test_a_reported_failure_shows_at_once():
    async with revoking() as crowd:
        await crowd.follow(0, obstacle="CommandFailed")

        assert (await crowd.look()).report.details.blockers.total == SERVICES


async def test_readers_see_the_progress_while_a_slow_census_runs():
    async with revoking() as crowd:
        await crowd.fleet.world.clock.advance(LASTS)
        may_end = asyncio.Event()
        crowd.before_census = may_end.wait
        counting = asyncio.ensure_future(crowd.look())
        await crowd.follow(0)

        shown = await asyncio.wait_for(crowd.look(is_read=True), HANG_LIMIT)

        may_end.set()
        await counting
        assert (shown.report.holders_behind, crowd.censuses) == (HOLDERS - SERVICES, 2)


async def test_a_count_ends_after_its_time_and_after_an_election():
    async with revoking() as crowd:
        world = crowd.fleet.world
        taken = []
        for seconds in (LASTS - 1, 1):
            await world.clock.advance(seconds)
            await crowd.look()
            taken.append(crowd.censuses)
        world.leader_log.become_leader()
        await crowd.look()

        assert [*taken, crowd.censuses] == [1, 2, 3]


async def test_force_does_not_wait_for_the_count_of_holders_that_have_become_silent():
    async with revoking() as crowd:
        await crowd.fleet.world.clock.advance(2 * GRACE)
        assert ((await crowd.look()).move, crowd.censuses) == (Move.WAIT, 2)
        assert ((await crowd.look()).move, crowd.censuses) == (Move.WAIT, 2)

        assert (await crowd.look(force=True)).move is Move.SHORTEN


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
            await fleet.world.clock.advance(1)

        status = await fleet.status()
        assert (status["RootIDs"], status["Verified"]) == ([], HOLDERS + 1)


async def test_the_signals_follow_a_rotation_without_a_census():
    async with crowded() as crowd:
        world = crowd.fleet.world
        surveyor = world.node.surveyor
        read(await put(world, "/v1/connect/ca/rotate"))
        await crowd.follow()
        window = (await crowd.fleet.survey())["ReissueSeconds"]
        before = surveyor.taken, surveyor.edition

        await crowd.follow(0, 1)
        await world.clock.advance(3)
        holders = await crowd.fleet.survey()
        rotation = read(await get(world, "/v1/connect/ca/status"))["Rotation"]

        assert (holders["HoldersBehind"], holders["Confirmed"]) == (HOLDERS - 2 * SERVICES + 1, 2 * SERVICES + 1)
        assert (holders["ReissueSeconds"], rotation["Moved"]) == (window - 3, 2 * SERVICES)
        assert (surveyor.taken, surveyor.edition) == (before[0], before[1] + 1)

        await crowd.follow(2, obstacle="WriteFailed")

        assert (await crowd.fleet.survey())["Failing"] == SERVICES


async def test_only_a_census_says_that_all_have_moved():
    async with crowded() as crowd:
        world = crowd.fleet.world
        read(await put(world, "/v1/connect/ca/rotate"))
        await crowd.fleet.holders[0].follow()
        await crowd.follow(*range(1, AGENTS))
        await crowd.fleet.survey()
        before = world.node.surveyor.taken

        await crowd.follow(0)
        rotation = read(await get(world, "/v1/connect/ca/status"))["Rotation"]

        assert (rotation["Moved"], world.node.surveyor.taken) == (rotation["Services"], before + 1)


async def test_only_a_census_starts_the_settle_time():
    async with crowded() as crowd:
        await crowd.fleet.finish(host="stolen", settle="20s")
        await crowd.follow()
        await crowd.look()
        await crowd.follow(*range(AGENTS))
        await crowd.look(is_read=True)
        crowd.fleet.world.clock.jump(5)

        waits = (await crowd.look()).report.details.waits

        assert [wait.seconds for wait in waits] == [20]


async def test_a_caller_that_takes_the_steps_always_reads_that_it_may_go_on():
    async with revoking() as crowd:
        await crowd.follow(*range(AGENTS))

        for _ in range(4):
            await crowd.fleet.world.clock.advance(2)
            assert (await crowd.fleet.status())["MayWithdraw"]


async def test_the_background_counts_a_large_fleet_only_while_somebody_reads_the_result():
    async with crowded() as crowd, Supervisor().running("survey", crowd.fleet.world.node.surveyor.run):
        world = crowd.fleet.world
        surveyor = world.node.surveyor

        async def censuses_after(obstacle):
            before = surveyor.taken
            await crowd.follow(0, obstacle=obstacle)
            await world.clock.advance(5)
            return surveyor.taken - before

        await world.clock.advance(5)
        assert await censuses_after("WriteFailed") == 0
        assert len((await surveyor.latest()).failing) == SERVICES
        await world.clock.advance(QUIET)
        assert await censuses_after("") == 1

        world.clock.jump(UNREAD_FOR)
        await world.clock.advance(5)

        assert await censuses_after("WriteFailed") == 0
