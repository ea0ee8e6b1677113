"""Real agents wait with signs of life, and still notice everything that a poll would have shown."""

import re

import pytest

from tests.sim.mesh.clocks import HOUR
from tests.sim.mesh.plan import Episode, Plan
from tests.sim.mesh.presence import SHOWN_WITHIN
from tests.sim.mesh.world import World, simulate

_ANSWER = re.compile(r"day \S+ (\S+) (\S+) -> (\S+) (\w+) (\S+): 200")


def answers(world: World, since: int) -> list[tuple[float, str, str, str]]:
    """Return time, host, server and target of each answer since a line of the trace."""
    hosts = {each.name for each in world.hosts}
    found = filter(None, map(_ANSWER.match, world.trace[since:]))
    return [(float(each[1]), each[2], each[3], each[5]) for each in found if each[2] in hosts]


def run(story) -> None:
    def fault(world: World):
        world._wait(70)
        story(world)
        yield

    assert simulate(Plan(1, [Episode([fault], seconds=0)])).violation == ""


def test_an_idle_agent_gets_an_answer_every_half_hour_and_signs_in_between():
    def story(world: World) -> None:
        since, before = len(world.trace), world.counts["signs of life"]
        world.presence.expects_faults = False
        world._wait(1800)
        signs = (world.counts["signs of life"] - before) / len(world.hosts)
        hosts = sorted(host for _, host, _, target in answers(world, since) if target != "/v1/acl/join")

        assert hosts == sorted(each.name for each in world.hosts)
        assert 68 <= signs <= 72
        assert all(host.healthy() == list(host.services) for host in world.hosts)

    run(story)


def test_an_agent_leaves_a_server_that_hangs_between_two_signs_within_45_seconds():
    def story(world: World) -> None:
        last = {host: server for _, host, server, _ in answers(world, 0)}
        server = world.cluster.servers[next(each for each in last.values() if each != world.cluster.leader.name)]
        since = len(world.trace)
        server.process.paused = True
        world.cluster.refresh()
        world._wait(45)
        moved = {host for _, host, _, _ in answers(world, since)}
        world.loop.go_on(server.process)
        world.cluster.refresh()

        assert moved >= {host for host, at in last.items() if at == server.name}

    run(story)


@pytest.mark.story
def test_an_hour_after_a_rolling_restart_each_agent_is_back_at_its_server():
    def story(world: World) -> None:
        def places():
            return {host: server for _, host, server, _ in answers(world, 0)}

        world._wait(3600)
        before = places()
        for server in world.cluster.servers.values():
            server.kill()
            world._wait(20)
            server.start()
            world._wait(20)
        assert places() != before

        world._wait(3600)

        assert places() == before

    run(story)


def test_an_agent_does_not_poll_while_its_command_runs():
    def story(world: World) -> None:
        host = next(
            host for host in world.hosts if any("exec" in program.settings for program in host.programs.values())
        )
        for program in host.programs.values():
            program.slowness = 5
        since = len(world.trace)
        world.operator.change("rotate")
        world._wait(70)
        targets = [target for _, name, _, target in answers(world, since) if name == host.name]

        assert any("/report" in target for target in targets)
        assert not [target for target in targets if re.search(r"[?&]wait=1s", target)]

    run(story)


def set_clocks(world: World, error: float) -> None:
    for server in world.cluster.servers.values():
        server.clock.set(error)
    world.cluster.refresh()


def test_no_running_host_can_be_skipped_while_the_clocks_of_all_servers_are_ahead():
    async def look(world: World, surveys: list) -> None:
        surveys.append(await world.cluster.leader.survey())

    def story(world: World) -> None:
        set_clocks(world, 2 * HOUR)
        for host in world.hosts:
            host.servers.move_on()  # as at the end of its query
        world._wait(50)  # after a minute, the servers would trust their clocks
        world.spawn(world.cluster.leader.process, look(world, surveys := []))
        world._wait(1)

        assert [each.presence for each in surveys[0].census.hosts.values()] == ["connected"] * 2
        assert not [each for each in surveys[0].evidence.away if each.host_id]
        set_clocks(world, 0)

    run(story)


def test_an_agent_is_shown_as_connected_again_soon_after_a_wrong_clock_has_ended_its_token():
    def story(world: World) -> None:
        set_clocks(world, 2 * HOUR)
        host = world.hosts[0]
        server = {name: server for _, name, server, _ in answers(world, 0)}[host.name]
        host.servers.addresses = (f"https://{server}:8501",)  # another server would ask for a report anyway
        host.servers.move_on()
        world._wait(10)
        set_clocks(world, 0)
        world._wait(SHOWN_WITHIN)
        before, world.presence.expects_faults = world.counts["checked: present"], False
        world._wait(20)

        assert world.counts["checked: present"] > before

    run(story)
