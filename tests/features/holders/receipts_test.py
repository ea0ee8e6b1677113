"""Receipts under a loop: the holders stay known, and their number gives the reissue window."""

import json

import pytest

from caserver.errors import ProviderUnavailable, Unavailable
from caserver.server.acl.permissions import Caller
from caserver.server.api.call import Call
from caserver.server.api.handlers.ca_status import get_status
from caserver.server.api.options import Options
from caserver.server.holders.reissue import HOLDER_LEAVES_MAX
from caserver.server.holders.reported import Reported
from caserver.server.internode.releases import Release
from caserver.server.node.receipts import PAGE
from caserver.server.operations.ca import SignLeaves
from caserver.server.operations.receipts import ExchangeReceipts
from tests.testkit.api.ca_status import put
from tests.testkit.doubles.external import FakeVault
from tests.testkit.doubles.fakes import ManualClock
from tests.testkit.rigs.external_provider import vault
from tests.testkit.rigs.nodes import csr_for, leading_node
from tests.testkit.rigs.receipts import Servers, cluster

HONEST = [f"address 192.0.2.{number}" for number in range(20)]
LOOP = "address 198.51.100.1"


async def loop_among_honest_holders(servers, services):
    """The honest holders get their leaves first: half of them from a cache."""
    (cached,) = servers.record("db")
    servers.tables["n2"].note_cached(cached, is_new=True, spare=False)
    for holder in HONEST[::2]:
        servers.tables["n2"].note(cached, holder, cached=True)
    for holder in HONEST[1::2]:
        servers.send("n1", holder, "db")
    for start in range(0, len(services), 100):
        servers.send("n2", LOOP, *services[start : start + 100])
        await servers.exchange()
    await put(servers.world, "rotate")


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize("level", [2, 3])
@pytest.mark.parametrize("names", [1, 2000], ids=["one service", "invented names"])
async def test_a_loop_evicts_only_its_own_receipts(names, level):
    async with cluster(level) as world:
        servers = Servers(world)
        await loop_among_honest_holders(servers, [f"s{number % names}" for number in range(2000)])
        census = await servers.census()

        assert sorted(census.behind["db"]) == sorted(HONEST)
        assert "db" not in census.unknown or names > 1  # then a cache may have had further readers
        assert bool(census.doubt()) == (names > 1 or level < 3)
        assert servers.window() == 30


@pytest.mark.slow
async def test_holders_stay_known_when_a_loop_fills_the_ledger_and_a_server_restarts():
    async with cluster() as world:
        servers = Servers(world)
        world.log.limit_ledger(500)
        await loop_among_honest_holders(servers, ["web"] * 2000)
        servers.restart("n1")
        census = await servers.census()

        assert world.log.state.ledger.leaf_count <= 500
        assert (len(census.behind["db"]), list(census.behind["web"]), census.doubt()) == (len(HONEST), [LOOP], "")


@pytest.mark.slow
async def test_a_loop_does_not_hide_a_leaf_whose_receipt_is_lost():
    async with cluster() as world:
        servers = Servers(world)
        servers.send("n1", HONEST[0], "payments")
        servers.restart("n1")
        await loop_among_honest_holders(servers, ["web"] * 2000)

        assert "payments" in (await servers.census()).unknown


async def test_a_full_tally_does_not_hide_the_readers_of_a_cache_that_has_crashed():
    async with cluster() as world:
        servers = Servers(world)
        servers.tables["n2"].note_cached(*servers.record("db"), is_new=True, spare=False)
        await servers.exchange()
        servers.restart("n2")
        await put(world, "rotate")

        assert "db" in (await servers.census()).unknown


async def test_the_window_follows_the_holders_and_not_their_renewals():
    async with cluster() as world:
        servers = Servers(world, most=100_000)
        for _ in range(3):
            for number, leaf in enumerate(servers.record(*["web"] * 1000)):
                servers.tables["n2"].note(leaf, f"token {number}")
        await servers.exchange()
        assert servers.window() == 40  # at half of the default limit

        servers.send("n1", LOOP, *(f"s{number}" for number in range(2000)))
        assert servers.window() == 40 + HOLDER_LEAVES_MAX / 25


async def test_leaves_that_vault_did_not_sign_are_not_live_and_have_no_holder():
    server = FakeVault(clock := ManualClock())
    async with leading_node(clock=clock, server=server) as node:
        await node.configure(vault(), provider="vault")
        (leaf,) = await node.sign("web")
        node.view.receipts.note(leaf, HONEST[0])
        node.external.failures["sign_leaves"] = ProviderUnavailable("Vault is sealed")
        with pytest.raises(ProviderUnavailable):
            await node.execute(Caller(), SignLeaves((csr_for("web"),) * 120))
        await clock.advance(1)
        del node.external.failures["sign_leaves"]

        status = json.loads((await get_status(node.view, Call(Options(), ""))).body.plain)
        assert (status["Leaves"], status["Roots"][0]["LiveLeaves"]) == (1, 1)
        plan = await node.configure(vault("root-b", "inter-b", CSRMaxPerSecond=2), provider="vault")
        assert (plan.rotation.leaves, plan.rotation.reissue_seconds) == (1, 30)
        assert (await node.view.receipts.census(node.state)).doubt() == ""


@pytest.mark.slow
async def test_reports_reach_the_other_server_in_pages_and_after_its_restart():
    async with cluster(4) as world:
        servers, holders = Servers(world, most=10 * PAGE), [f"address 192.0.2.{number}" for number in range(PAGE + 200)]
        for holder, leaf in zip(holders, servers.record(*["db"] * len(holders)), strict=True):
            servers.tables["n2"].note(leaf, holder)
            report = Reported("db", holder, "a", leaf.not_after, (), (), True, "", 0, False, False, 0, 0.0)
            servers.tables["n2"].note_reports([report])
        servers.tables["n2"].note_bundle_read()

        for _ in range(2):
            census = await servers.tables["n1"].census(world.log.state, always=True)
            assert (sum(len(each.reports) for each in census.holdings), census.is_bundle_read) == (len(holders), True)
            servers.restart("n1")


@pytest.mark.parametrize("is_taken", [False, True])
async def test_the_end_of_a_name_reaches_the_other_server_unless_a_process_has_taken_it_there(is_taken):
    async with cluster(4) as world:
        servers = Servers(world)
        (leaf,) = servers.record("db")

        async def counted(server):
            (holding,) = (await servers.tables[server].census(world.log.state, always=True)).holdings
            return {(each.reporter, each.run) for each in holding.reports}

        def report(server, name, run):
            found = Reported("db", LOOP, name, leaf.not_after, (), (), True, "", 0, False, False, 0, 0.0, run=run)
            servers.tables[server].note_reports([found])
            world.clock.elapsed += 1

        servers.tables["n2"].note(leaf, LOOP)
        report("n2", "a", "first")
        assert await counted("n1") == {("a", "first")}
        if is_taken:
            report("n1", "a", "second")
        report("n2", "b", "first")

        assert await counted("n1") == {("b", "first"), *[("a", "second")] * is_taken}


async def test_tallies_do_not_precede_their_receipts():
    async with cluster() as world:
        servers = Servers(world, most=10 * PAGE)
        servers.send("n2", LOOP, *["web"] * (PAGE + 1))

        page = await servers.ask("n2", Caller(source="n1"), ExchangeReceipts(servers.tables["n1"].since(0)))

        assert page.more
        assert not page.tallies


async def test_upgraded_servers_exchange_contacts_below_level_5():
    async with cluster(4) as world:
        servers = Servers(world)
        world.leader_log.releases = {**world.leader_log.releases, "n1": Release("1.0", 5)}
        servers.tables["n2"].presence.begin(LOOP, "agent")

        await servers.exchange()

        assert (world.log.state.level, len(servers.tables["n1"].contacts_after(0))) == (4, 1)


async def test_a_server_that_starts_empty_learns_how_far_back_the_records_reach():
    async with cluster(5) as world:
        servers = Servers(world)
        began_at = world.clock.now().timestamp()
        await world.clock.advance(10)

        servers.restart("n1")

        assert (await servers.tables["n1"].census(world.log.state, always=True)).records_began_at == began_at


async def test_a_server_of_release_0_4_0_is_not_told_when_the_records_began():
    async with cluster(4) as world:
        servers = Servers(world)
        world.leader_log.releases = {**world.leader_log.releases, "n1": Release("0.4.0", 4)}

        page = await servers.ask("n2", Caller(source="n1"), ExchangeReceipts(servers.tables["n1"].since(0)))

        assert not page.began_at


class Listening(Servers):
    """Notes the holders in the requests of n1. ``detour`` runs before the next request arrives."""

    def __init__(self, world):
        super().__init__(world, most=10 * PAGE)
        self.sent = []
        self.detour = None

    async def ask(self, name, caller, request):
        if name == "n2":
            self.sent += [receipt.holder for receipt in request.page.receipts]
        detour = self.detour
        self.detour = None
        if detour:
            await detour()
        return await super().ask(name, caller, request)

    async def one_message_from_n2(self):
        """Let n2 begin an exchange, of which the second message is lost."""

        async def lose():
            raise Unavailable("n1 did not answer")

        async def let_one_pass():
            self.detour = lose

        self.detour = let_one_pass
        await self.tables["n2"].gather()
        self.detour = None


@pytest.mark.parametrize(("level", "returned"), [(5, 0), (4, 1)], ids=["this release", "0.4.0"])
async def test_a_record_returns_to_its_server_only_after_a_restart(level, returned):
    async with cluster(level) as world:
        servers = Listening(world)
        servers.send("n1", HONEST[0], "db")
        await servers.exchange()
        servers.send("n2", HONEST[1], "db")
        await servers.exchange()
        await servers.exchange()
        assert servers.sent.count(HONEST[1]) == returned

        servers.restart("n2")
        await servers.exchange()

        assert [len(servers.tables["n2"].of_holder(holder)) for holder in HONEST[:2]] == [1, 1]


@pytest.mark.parametrize("is_first", [True, False], ids=["first page", "later page"])
async def test_a_server_that_restarts_right_after_its_page_gets_its_own_records_back(is_first):
    async with cluster(5) as world:
        servers = Servers(world)
        if not is_first:
            servers.send("n1", HONEST[0], "db")
            await servers.exchange()
        servers.send("n2", HONEST[1], "db")
        await servers.exchange()

        servers.restart("n2")
        await servers.exchange()

        assert len(servers.tables["n2"].of_holder(HONEST[1])) == 1


async def test_a_restarted_server_refuses_a_page_for_its_former_process_after_it_has_got_that_far():
    async with cluster(5) as world:
        servers = Listening(world)
        servers.send("n1", LOOP, *["db"] * (PAGE - 10))
        await servers.exchange()
        servers.send("n1", LOOP, *["db"] * 20)
        servers.send("n2", HONEST[0], "db")
        await servers.one_message_from_n2()

        async def restart():
            servers.restart("n2")
            await servers.one_message_from_n2()

        servers.detour = restart
        await servers.exchange()

        assert len(servers.tables["n2"].of_holder(HONEST[0])) == 1


async def test_the_shared_count_of_a_large_fleet_ends_with_its_leaves():
    async with cluster() as world:
        servers = Servers(world, most=10 * PAGE)
        for number in range(20):
            servers.send("n1", HONEST[number], *(f"s{service}" for service in range(HOLDER_LEAVES_MAX)))
        state = world.log.state
        assert servers.tables["n1"].reissued(state) == 20 * HOLDER_LEAVES_MAX

        world.clock.jump(73 * 3600)

        assert servers.tables["n1"].reissued(state) == 0
