"""The login of a host at a real leader: wrong clocks, lost requests and answers, and copied disks."""

import asyncio
import json
import shutil

import pytest
import pytest_asyncio

from caserver.client import Client, ClientError, ClientSettings, ConnectionFailed, UnexpectedResponse
from caserver.client.login import HostLogin
from tests.testkit.api.acl_world import guarded
from tests.testkit.api.hosts import YEAR, made
from tests.testkit.api.logging_in import REFUSED
from tests.testkit.doubles.fakes import ManualClock


class Machine:
    """A host, and its way to the leader."""

    def __init__(self, world, directory):
        self.world, self.directory, self.clock = world, directory, ManualClock(world.clock.now())
        self.is_verified, self.gives_reasons, self.follower_ahead = True, True, 0
        self.faults, self.sent = [], 0  # one fault for each of the next requests with a join token
        directory.mkdir(exist_ok=True)
        self.restart()

    def restart(self):
        self.login = HostLogin(self.directory / "token", self.directory / "keys/host.key", clock=self.clock)

    def clone(self):
        return Machine(self.world, shutil.copytree(self.directory, self.directory.with_name("clone")))

    async def invite(self, service):
        (self.directory / "token").write_text((await made(self.world, service))["JoinToken"])

    async def service(self):
        return (await asyncio.to_thread(self.login.send, self.call)).json()["ServiceIdentities"][0]["ServiceName"]

    def call(self, method, path, *, body):
        client = Client(ClientSettings(address="{}:{}".format(*self.world.server.addresses[0])))
        fault = self.faults.pop(0) if self.faults and json.loads(body)["JoinToken"] else ""
        self.sent += 1
        try:
            for _ in range({"request lost": 0, "sent twice": 2}.get(fault, 1)):
                answer = client.call(method, path, body=body)
        except UnexpectedResponse as exc:
            exc._is_verified |= self.is_verified
            exc._date += self.follower_ahead
            exc.text = exc.text if self.gives_reasons else REFUSED
            raise
        if fault.endswith("lost"):
            raise ConnectionFailed(fault)
        return answer


@pytest_asyncio.fixture
async def machine(tmp_path):
    async with guarded() as world:
        found = Machine(world, tmp_path / "first")
        await found.invite("web")
        assert await found.service() == "web"
        yield found


async def test_a_clone_that_joins_changes_nothing_for_the_original(machine):
    clone = machine.clone()
    await clone.invite("db")

    assert [await each.service() for each in (clone, machine, clone)] == ["db", "web", "db"]
    keys = clone.directory / "keys"
    assert [each.stat().st_mode & 0o777 for each in (keys, *keys.iterdir())] == [0o700, 0o600]


@pytest.mark.quick(cases=3)
@pytest.mark.parametrize("gives_reasons", [True, False])
@pytest.mark.parametrize("faults", [["answer lost"], ["sent twice"], ["request lost"] * 6 + ["answer lost"]])
async def test_a_join_outlasts_losses_and_restarts(machine, faults, gives_reasons):
    await machine.invite("db")
    machine.faults, machine.gives_reasons = [*faults], gives_reasons
    for fault in (each for each in faults if each.endswith("lost")):
        with pytest.raises(ConnectionFailed, match=fault):
            await machine.service()
        assert len([*(machine.directory / "keys").iterdir()]) <= 5
        machine.restart()

    assert await machine.service() == "db"
    assert [each.name for each in (machine.directory / "keys").iterdir()] == ["host.key"]


async def test_a_join_removes_a_key_that_a_crash_left_half_written(machine):
    await machine.invite("db")
    machine.faults = ["request lost"]
    with pytest.raises(ConnectionFailed):
        await machine.service()
    (pending,) = (machine.directory / "keys").glob("*.caserver-pending")
    pending.rename(f"{pending}.caserver-new")
    machine.restart()

    assert await machine.service() == "db"
    assert [each.name for each in (machine.directory / "keys").iterdir()] == ["host.key"]


@pytest.mark.parametrize(("own_token", "service"), [(True, "api"), (False, "web")])
async def test_a_disk_that_was_copied_during_a_join_gains_nothing_when_that_ends(machine, own_token, service):
    await machine.invite("db")
    machine.faults = ["request lost"]
    with pytest.raises(ConnectionFailed):
        await machine.service()
    clone = machine.clone()
    if own_token:
        await clone.invite("api")

    assert [await each.service() for each in (machine, clone, machine)] == ["db", service, "db"]


async def test_a_refused_join_token_leaves_the_host_as_it_is_and_is_tried_once(machine):
    (machine.directory / "token").write_text("11111111-2222-3333-4444-555555555555")
    assert await machine.service() == "web"
    machine.sent = 0
    machine.clock.jump(1)

    assert (await machine.service(), machine.sent) == ("web", 1)


async def test_a_join_token_that_only_looked_expired_is_tried_again(machine):
    await machine.invite("db")
    for clock in (machine.clock, machine.world.clock):
        clock.jump(3500)
    machine.world.clock.set_wall(300)
    assert await machine.service() == "web"
    machine.world.clock.set_wall(-300)

    assert await machine.service() == "db"


@pytest.mark.quick(cases=3)
@pytest.mark.parametrize("gives_reasons", [True, False])
@pytest.mark.parametrize("ahead", [-590, -90, 90, YEAR])
async def test_a_proof_takes_the_time_only_from_a_verified_server(machine, ahead, gives_reasons):
    machine.gives_reasons = gives_reasons
    machine.clock.set_wall(ahead)
    assert await machine.service() == "web"

    machine.is_verified = False
    with pytest.raises(
        ClientError, match=f"host shows {machine.clock.now():%FT%T}.* {machine.world.clock.now():%FT%T}"
    ):
        await machine.service()
    machine.clock.set_wall(-ahead)
    assert await machine.service() == "web"


@pytest.mark.parametrize(("ahead", "gives_reasons"), [(0, False), (0, True), (7200, True)])
async def test_the_clock_of_a_follower_does_not_count(machine, ahead, gives_reasons):
    machine.follower_ahead, machine.gives_reasons = YEAR, gives_reasons
    machine.clock.set_wall(ahead)

    assert [await machine.service(), await machine.service()] == ["web", "web"]


@pytest.mark.parametrize("ahead", [-YEAR, -45, 45, 90, YEAR])
async def test_a_host_logs_in_at_once_when_all_clocks_are_right_again(machine, ahead):
    for jump in (ahead, -ahead):
        for clock in (machine.clock, machine.world.clock):
            clock.set_wall(jump)
            clock.jump(1)
        assert await machine.service() == "web"


@pytest.mark.parametrize("gives_reasons", [True, False])
async def test_no_server_gets_a_proof_for_much_later(machine, gives_reasons):
    machine.gives_reasons = gives_reasons
    machine.world.clock.jump(610)

    with pytest.raises(ClientError, match="host shows"):
        await machine.service()
