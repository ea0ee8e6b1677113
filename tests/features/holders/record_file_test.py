"""When a server writes its records of holders, and which files it trusts."""

import errno
from types import SimpleNamespace

import pytest
import pytest_asyncio
from structlog.testing import capture_logs

from caserver.server.holders.contacts import LINGER
from caserver.server.holders.reported import LostReport
from caserver.server.keys.keyring import Keyring
from caserver.server.node.record_keeper import PAUSE, RETRY
from caserver.server.raft.storage.file_names import HOLDERS_FILE
from caserver.server.state.stored.model import HOUR
from tests.features.search.cluster import meanwhile
from tests.testkit.doubles.memory_disk import MemoryDisk
from tests.testkit.rigs.receipts import Servers, cluster
from tests.testkit.rigs.record_disk import record_keeper

OLD = bytes(range(32))
NEW = bytes(range(1, 33))


class Machine:
    """One of two servers, with its disk."""

    def __init__(self, world):
        self.clock = world.clock
        self.servers = Servers(world)
        self.keyring = Keyring([OLD])
        self.changes = []
        self.failing = ()
        self.disk = MemoryDisk(before_change=self._note)
        self.receipts = self.servers.tables["n1"]
        self.keeper = self._keeper(self.receipts, self.disk, self.keyring)

    def _note(self, operation, _name):
        self.changes.append(operation)
        if operation in self.failing:
            raise OSError(errno.ENOSPC, "No space left on device")

    def _keeper(self, receipts, disk, keyring):
        node = SimpleNamespace(log=self.servers.world.log, receipts=receipts, clock=self.clock)
        return record_keeper(node, disk, keyring)

    @property
    def content(self):
        return self.disk.read(HOLDERS_FILE)

    async def store(self, *holders):
        for holder in holders:
            self.servers.send("n1", holder, "web")
            await self.keeper.save()

    async def loaded(self, secret=OLD):
        """Return the records of a process that starts after a power loss."""
        receipts = Servers(self.servers.world).tables["n1"]
        await self._keeper(receipts, self.disk.after_power_loss(), Keyring([secret])).load()
        return receipts.since(0)

    async def holders(self, secret=OLD):
        return "".join(receipt.holder for receipt in (await self.loaded(secret)).receipts)


@pytest_asyncio.fixture
async def machine():
    async with cluster(5) as world:
        yield Machine(world)


async def test_own_records_and_those_of_a_peer_are_durable_after_the_pause(machine):
    async with meanwhile(machine.keeper.run()):
        machine.servers.send("n1", "a", "web")
        await machine.clock.advance(PAUSE)
        assert await machine.holders() == "a"

        machine.servers.send("n2", "b", "web")
        await machine.servers.exchange()
        await machine.clock.advance(PAUSE)
        assert await machine.holders() == "ab"

    assert machine.changes == ["replace", *["append", "datasync"] * 2]
    assert sum(tally.leaves for tally in (await machine.loaded()).tallies) == 2


async def test_only_a_change_causes_a_write(machine):
    await machine.store("a")
    await machine.servers.exchange()
    await machine.keeper.save()
    assert machine.changes == ["replace"]

    machine.receipts.note_bundle_read()
    await machine.keeper.save()
    assert (await machine.loaded()).bundle_read_at


async def test_level_4_has_no_file_because_an_earlier_release_would_let_it_become_outdated():
    async with cluster(4) as world:
        machine = Machine(world)
        await machine.store("a")

    assert machine.changes == []


async def test_replaced_records_do_not_let_the_file_grow_for_ever(machine):
    await machine.store("a")
    sizes = []
    for _ in range(30):
        machine.receipts.presence.note_services("a", "agent", "", ("s" * 1000,) * 100)
        await machine.keeper.save()
        sizes.append(len(machine.content))

    assert max(sizes) < 1_500_000
    assert (machine.changes.count("replace"), await machine.holders()) == (3, "a")


async def test_the_file_follows_a_new_cluster_secret_without_any_new_record(machine):
    await machine.store("a")
    assert await machine.holders(NEW) == ""

    async with meanwhile(machine.keeper.run()):
        machine.keyring.adopt(Keyring([NEW, OLD]))
        await machine.clock.advance(PAUSE)

    assert await machine.holders(NEW) == "a"


@pytest.mark.parametrize("zeros", [0, 1000])
async def test_an_unfinished_write_loses_only_its_own_records(machine, zeros):
    await machine.store("a", "b")
    durable = len(machine.content)
    await machine.store("c")
    whole = machine.content

    for end in (*range(durable, len(whole), 7), len(whole)):
        machine.disk.replace(HOLDERS_FILE, whole[:end] + bytes(zeros))
        assert await machine.holders() == ("abc" if end == len(whole) else "ab")


@pytest.mark.slow
async def test_damage_before_the_last_block_discards_the_file_with_a_warning(machine):
    await machine.store("a")
    first = machine.content
    await machine.store("b")
    durable = len(machine.content)
    await machine.store("c", "d")
    whole = machine.content
    flipped = [whole[:place] + bytes([whole[place] ^ 64]) + whole[place + 1 :] for place in range(0, durable, 3)]

    for content in (b"", first[:-1], first + whole[durable:], *flipped):
        machine.disk.replace(HOLDERS_FILE, content)
        with capture_logs() as lines:
            assert await machine.holders() == ""
        assert [line["event"] for line in lines] == ["ignoring the stored records of holders"]


async def test_a_failed_write_removes_the_outdated_file_and_is_repeated(machine):
    await machine.store("a")
    machine.failing = ("datasync",)
    machine.servers.send("n1", "b", "web")

    with capture_logs() as lines:
        async with meanwhile(machine.keeper.run()):
            assert machine.content is None
            machine.failing = ("replace",)
            await machine.clock.advance(RETRY)
            machine.failing = ()
            await machine.clock.advance(RETRY)
            machine.servers.send("n1", "c", "web")
            await machine.clock.advance(PAUSE)

    assert await machine.holders() == "abc"
    assert [line["event"] for line in lines].count("the records of holders cannot be stored") == 1


async def test_a_start_without_a_file_gives_no_warning(machine):
    with capture_logs() as lines:
        await machine.keeper.load()

    assert lines == []


async def test_a_full_disk_gets_no_write_until_the_retry(machine):
    machine.failing = ("replace",)

    async with meanwhile(machine.keeper.run()):
        machine.failing = ()
        await machine.clock.advance(RETRY - 1)
        assert machine.content is None
        await machine.clock.advance(1)
        assert machine.content


async def test_a_loaded_file_stays_up_to_date_before_the_log_shows_level_5(machine):
    await machine.store("a")
    async with cluster(4) as world:
        starting = Machine(world)
        starting.disk.replace(HOLDERS_FILE, machine.content)
        await starting.keeper.load()

        await starting.store("b")

        assert await starting.holders() == "ab"


@pytest.mark.parametrize("hours", [72, 1000])
async def test_the_clock_at_the_start_drops_nothing_from_a_large_file(machine, hours):
    servers = Servers(machine.servers.world, most=10_000)
    before = servers.tables["n1"]
    for leaf in servers.record(*["web"] * 1100):
        before.note(leaf, str(leaf.serial))
        before.presence.note_call(str(leaf.serial), "agent")
    before.note_reports(LostReport.of(receipt, "agent") for receipt in before.since(0).receipts)
    await machine.clock.advance(LINGER)
    before.presence.close_lapsed()
    machine.clock.set_wall(hours * HOUR)

    servers.tables["n2"].resume([before.since(0)])

    page = servers.tables["n2"].since(0)
    assert {len(page.receipts), len(page.reports), len(page.contacts), page.tallies[0].leaves} == {1100}


async def test_a_later_leaf_proves_that_a_stored_one_has_expired(machine):
    machine.servers.send("n1", "a", "web")
    machine.clock.set_wall(73 * HOUR)
    await machine.store("b")

    assert await machine.holders() == "b"
