"""Two agents, or two services of one agent, are given one directory."""

import shutil
from contextlib import AsyncExitStack

import pytest
from msgspec.structs import replace

from caserver.cli.ca.leaf_output import refuse_occupied
from caserver.cli.frame.flags import CommandFailed
from caserver.host.workload.files import read_files, write_files
from caserver.host.workload.occupancy import Occupancy
from tests.testkit.doubles.identities import Host
from tests.testkit.host.delivery import delivering, web


@pytest.mark.parametrize("way", ["reload", "deletion"])
async def test_the_second_service_stays_refused_after_the_agent_of_the_first_has_ended(tmp_path, way):
    host, first = Host("web", "db"), web(tmp_path)
    second = replace(first, service="db")
    async with AsyncExitStack() as agent:
        await agent.enter_async_context(delivering(host, first))
        async with delivering(host, second) as rig:
            await rig.clock.advance(5)
            assert "keeps the files of web in this directory; give each" in rig.delivery.held(second).error
            assert (bool(read_files(first)), rig.ran, rig.delivery.is_ready(second)) == (True, [], False)
            assert rig.delivery.settled.is_set()  # a single run fails at once

            await agent.aclose()
            await rig.clock.advance(10)
            assert (bool(read_files(first)), rig.ran) == (True, [])
            assert "if web has ended for good, reload this agent" in rig.delivery.held(second).error

            if way == "reload":
                rig.delivery.workloads = [replace(second)]
            else:
                shutil.rmtree(first.directory)
            await rig.clock.advance(5)

            assert rig.delivery.is_ready(second)


async def test_a_link_does_not_hide_the_directory_of_another_service(tmp_path):
    first = web(tmp_path)
    second = replace(first, service="db", directory=tmp_path / "link")
    second.directory.symlink_to("web")
    async with delivering(Host("web", "db"), first, second) as rig:
        await rig.clock.advance(5)

        assert [*map(rig.delivery.is_ready, (first, second))] == [True, False]


async def test_agents_of_one_service_may_overlap(tmp_path):
    async with delivering(Host("web"), web(tmp_path)), delivering(Host("web"), web(tmp_path)) as rig:
        assert rig.delivery.complete.is_set()


async def test_a_directory_that_is_made_again_is_occupied_again(tmp_path):
    host, first = Host("web", "db"), web(tmp_path)
    async with delivering(host, first) as rig:
        shutil.rmtree(first.directory)
        await rig.clock.advance(5)
        async with delivering(host, replace(first, service="db")):
            assert read_files(first)


async def test_cert_does_not_replace_the_files_that_an_agent_keeps_for_another_service(tmp_path):
    file = f"{tmp_path}/web/cert.pem"
    async with delivering(Host("web"), web(tmp_path)):
        refuse_occupied(file, "web")
        with pytest.raises(CommandFailed, match="for web; name a file in another directory"):
            refuse_occupied(file, "db")


async def test_a_lock_without_files_keeps_nobody_out(tmp_path):
    lock = Occupancy()
    lock.renew(replace(web(tmp_path), service="db"))
    async with delivering(Host("web"), web(tmp_path)) as rig:
        assert rig.delivery.complete.is_set()
    lock.end()


async def test_a_writer_without_a_lock_is_a_failure_while_it_writes(tmp_path):
    host, ours = Host("web", "db"), web(tmp_path)
    async with delivering(host, ours) as rig:
        for _ in range(2):
            write_files(
                replace(ours, service="db"), ours.directory, host.identities.leaves["db"], host.identities.bundle
            )
            await rig.clock.advance(5)
            assert "another process has written the files of db" in rig.delivery.held(ours).error
            assert read_files(ours)

        await rig.clock.advance(5)

        assert not rig.delivery.held(ours).error
