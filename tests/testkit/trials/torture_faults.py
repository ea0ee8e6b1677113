"""Faults for ``scripts/torture``. Each function causes one, keeps it for a while, and waits until the cluster recovers."""

from __future__ import annotations

import random
import time
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field

from tests.testkit.processes.bad_disk import control_disks, control_file, fill
from tests.testkit.processes.changing import check_removed
from tests.testkit.processes.cluster import LOOPBACK, Cluster, Node, wait_for
from tests.testkit.processes.netns import Networks
from tests.testkit.trials.torture_load import TortureLoad

NAMES = [f"n{number}" for number in range(1, 8)]  # each has the network namespace of its number
FEWEST, MOST = 3, 5  # servers between two faults


@dataclass(slots=True)
class Scene:
    """The cluster, its clients and its networks."""

    cluster: Cluster
    load: TortureLoad
    chance: random.Random
    networks: Networks | None
    small_disk: str  # name of the server that has it
    write_again: list[float] = field(
        default_factory=list
    )  # seconds from SIGKILL of the leader to an acknowledged write

    def hold(self, least: float = 0.2, most: float = 2.5) -> None:
        time.sleep(self.chance.uniform(least, most))

    def follower(self) -> Node:
        return self.chance.choice(self.cluster.followers())

    def others(self, *nodes: Node) -> list[Node]:
        return [node for node in self.cluster if node not in nodes]

    def shuffled(self) -> list[Node]:
        return self.chance.sample(self.cluster.nodes, len(self.cluster.nodes))

    def restart(self, *nodes: Node) -> None:
        self.cluster.start(*nodes)
        self.cluster.wait_ready(*nodes)


# -- processes


def kill_leader(scene: Scene) -> None:
    leader = scene.cluster.leader()
    survivor = scene.chance.choice(scene.others(leader))
    with scene.load.disturbed([leader]):
        scene.cluster.kill(leader)
        took = scene.load.write_through(survivor)
        if took is not None:
            scene.write_again.append(took)
        scene.restart(leader)


def kill_follower(scene: Scene) -> None:
    node = scene.follower()
    with scene.load.disturbed([node]):
        scene.cluster.kill(node)
        scene.hold()
        scene.restart(node)


def kill_two(scene: Scene) -> None:
    """Kill two servers: a majority of three, a minority of five."""
    nodes = scene.shuffled()[:2]
    with scene.load.disturbed(scene.cluster.nodes if len(scene.cluster.nodes) < 5 else nodes):
        for node in nodes:
            scene.cluster.kill(node)
        scene.hold(most=1.0)
        scene.restart(*nodes)
        scene.cluster.wait_ready()


def kill_all(scene: Scene) -> None:
    nodes = scene.shuffled()
    with scene.load.disturbed(nodes):
        for node in nodes:
            assert node.process is not None
            node.process.kill()  # all of them, before it waits for the first
        for node in nodes:
            scene.cluster.kill(node)
        scene.restart(*nodes)


def pause_leader(scene: Scene) -> None:
    _pause(scene, scene.cluster.leader())


def pause_follower(scene: Scene) -> None:
    _pause(scene, scene.follower())


def _pause(scene: Scene, node: Node) -> None:
    with scene.load.disturbed([node]):
        scene.cluster.pause(node)
        scene.hold(most=7.0)
        scene.cluster.resume(node)
        scene.cluster.wait_ready(node)


# -- disks


def failing_disk(scene: Scene) -> None:
    """Fail every sync: the server must stop."""
    node = scene.chance.choice(scene.cluster.nodes)
    with scene.load.disturbed([node]):
        control_file(node).write_text("fail")
        _wait_until_stopped(node)
        control_file(node).unlink()
        scene.restart(node)


def slow_disk(scene: Scene) -> None:
    """Delay every sync; a slow leader may be deposed."""
    node = scene.chance.choice(scene.cluster.nodes)
    with scene.load.disturbed([node]):
        control_file(node).write_text(f"{scene.chance.uniform(0.02, 0.5):.3f}")
        scene.hold(1.0, 4.0)
        control_file(node).unlink()
        scene.cluster.wait_ready()


def full_disk(scene: Scene) -> None:
    """Fill the small disk: its server must stop, and run again when there is room."""
    if scene.small_disk not in {node.name for node in scene.cluster}:
        _add(scene, _newcomer(scene, scene.small_disk))
        _remove(scene, scene.cluster.nodes[0])
    node = scene.cluster.node(scene.small_disk)
    with scene.load.disturbed([node]):
        ballast = fill(node.data_dir)
        _wait_until_stopped(node)
        ballast.unlink()
        scene.restart(node)


def _wait_until_stopped(node: Node) -> None:
    wait_for(f"{node.name} to stop", lambda: None if node.running else True)


# -- partitions


def isolate_leader(scene: Scene) -> None:
    """Cut a server off from its peers, but not from its clients."""
    leader = scene.cluster.leader()
    _cut(scene, [leader], scene.others(leader))


def isolate_follower(scene: Scene) -> None:
    node = scene.follower()
    _cut(scene, [node], scene.others(node))


def mute_leader(scene: Scene) -> None:
    """Lose only what the leader sends."""
    leader = scene.cluster.leader()
    _cut(scene, [leader], scene.others(leader), receives=True)


def deafen_leader(scene: Scene) -> None:
    """Lose only what the leader should receive."""
    leader = scene.cluster.leader()
    _cut(scene, [leader], scene.others(leader), sends=True)


def deafen_follower(scene: Scene) -> None:
    node = scene.follower()
    _cut(scene, [node], scene.others(node), sends=True)


def bridge(scene: Scene) -> None:
    """Separate two groups; one server still reaches both."""
    _, *rest = scene.shuffled()
    half = len(rest) // 2
    _cut(scene, rest[:half], rest[half:], disturbed=rest)


def split(scene: Scene) -> None:
    """Separate a minority."""
    nodes = scene.shuffled()
    half = (len(nodes) - 1) // 2
    _cut(scene, nodes[:half], nodes[half:])


def _cut(
    scene: Scene,
    some: Sequence[Node],
    others: Iterable[Node],
    *,
    sends: bool = False,
    receives: bool = False,
    disturbed: Sequence[Node] = (),
) -> None:
    """Lose messages between two groups, except for what ``some`` still send or receive."""
    assert scene.networks is not None
    pairs = [(_number(one.name), _number(other.name)) for one in some for other in others]
    lost = {pair for pair in pairs if not sends} | {(b, a) for a, b in pairs if not receives}
    with scene.load.disturbed(disturbed or some):
        scene.networks.lose(lost)
        scene.hold(1.0, 6.0)
        scene.networks.lose(())
        scene.cluster.wait_ready()


def _number(name: str) -> int:
    return NAMES.index(name) + 1


# -- changes of the servers


def add_server(scene: Scene) -> None:
    _make_room(scene)
    _add(scene, _newcomer(scene))


def remove_leader(scene: Scene) -> None:
    _make_spare(scene)
    _remove(scene, scene.cluster.leader())


def remove_follower(scene: Scene) -> None:
    _make_spare(scene)
    _remove(scene, scene.follower())


def replace_dead(scene: Scene) -> None:
    """Replace a killed server, in either order. When it returns, it must find out that it was removed."""
    cluster, dead = scene.cluster, scene.shuffled()[0]
    with scene.load.leaving(dead):
        cluster.kill(dead)
    newcomer = _newcomer(scene)
    steps = [lambda: _add(scene, newcomer), lambda: cluster.remove(dead, despite_errors=True)]
    for step in scene.chance.sample(steps, 2):
        step()
    cluster.start(dead)
    check_removed(cluster, dead)


def kill_while_adding(scene: Scene) -> None:
    _add_during(scene, _kill_some)


def kill_while_removing(scene: Scene) -> None:
    _remove_during(scene, _kill_some)


def cut_while_adding(scene: Scene) -> None:
    _add_during(scene, _cut_one)


def cut_while_removing(scene: Scene) -> None:
    _remove_during(scene, _cut_one)


Interruption = Callable[[Scene, Node, Sequence[Node]], None]  # gets the leader, and all servers; the last one changes


def _add_during(scene: Scene, interrupt: Interruption) -> None:
    _make_room(scene)
    cluster, node = scene.cluster, _newcomer(scene)
    leader, everyone = cluster.leader(), [*cluster, node]
    if scene.chance.random() < 0.5:  # the fault meets the new list; otherwise it meets the transfer of the log
        wait_for(f"{node.name} to run", lambda: node.try_get("/v1/status/live"))
        scene.hold(1.0, 2.0)
        latest = 0.02
    else:
        latest = 2.0
    with scene.load.disturbed(everyone), ThreadPoolExecutor() as pool:
        adding = pool.submit(cluster.add, node, despite_errors=True)
        scene.hold(0.0, latest)
        interrupt(scene, leader, everyone)
        adding.result()
        cluster.wait_ready()
    scene.load.use(node)


def _remove_during(scene: Scene, interrupt: Interruption) -> None:
    _make_spare(scene)
    cluster, leader = scene.cluster, scene.cluster.leader()
    node = scene.chance.choice([leader, scene.follower()])
    everyone = [*scene.others(node), node]
    with scene.load.disturbed(everyone), scene.load.leaving(node), ThreadPoolExecutor() as pool:
        removing, process = pool.submit(cluster.remove, node, despite_errors=True), node.process
        scene.hold(0.0, 0.03)
        interrupt(scene, leader, everyone)
        removing.result()
        check_removed(cluster, node, may_know=node.process is not process)
        cluster.wait_ready()


def _kill_some(scene: Scene, leader: Node, everyone: Sequence[Node]) -> None:
    """Kill the leader, the server that is added or removed, or all."""
    victims = scene.chance.choice([[leader], everyone[-1:], everyone])
    for node in victims:
        scene.cluster.kill(node)
    scene.hold(most=1.5)
    scene.cluster.start(*victims)


def _cut_one(scene: Scene, leader: Node, everyone: Sequence[Node]) -> None:
    """Isolate the leader, the server that is added or removed, or both together."""
    assert scene.networks is not None
    some = scene.chance.choice([{leader.name}, {everyone[-1].name}, {leader.name, everyone[-1].name}])
    pairs = {(_number(one), _number(other.name)) for one in some for other in everyone if other.name not in some}
    scene.networks.lose(pairs | {(b, a) for a, b in pairs})
    scene.hold(1.0, 4.0)
    scene.networks.lose(())


def _make_room(scene: Scene) -> None:
    if len(scene.cluster.nodes) >= MOST:
        _remove(scene, scene.shuffled()[0])


def _make_spare(scene: Scene) -> None:
    if len(scene.cluster.nodes) <= FEWEST:
        _add(scene, _newcomer(scene))


def _newcomer(scene: Scene, name: str = "") -> Node:
    """Start an empty server that knows one running member."""
    cluster, networks = scene.cluster, scene.networks
    name = name or scene.chance.choice(sorted({*NAMES} - {node.name for node in cluster}))
    address = networks.address(_number(name)) if networks else LOOPBACK
    node = cluster.newcomer(name, scene.chance.choice(cluster.answering), address=address)
    node.prefix = networks.prefix(_number(name)) if networks else []
    control_disks([node])
    cluster.start(node)
    return node


def _add(scene: Scene, node: Node) -> None:
    scene.cluster.add(node, despite_errors=True)
    scene.load.use(node)


def _remove(scene: Scene, node: Node) -> None:
    with scene.load.leaving(node):
        scene.cluster.remove(node, despite_errors=True)
        check_removed(scene.cluster, node)


Fault = Callable[[Scene], None]


def _named(*faults: Fault) -> dict[str, Fault]:
    return {fault.__name__.replace("_", "-"): fault for fault in faults}


FAULTS = _named(kill_leader, kill_follower, kill_two, kill_all, pause_leader, pause_follower, failing_disk, slow_disk)
FAULTS |= _named(add_server, remove_leader, remove_follower, replace_dead, kill_while_adding, kill_while_removing)
NAMESPACE_FAULTS = _named(
    isolate_leader, isolate_follower, mute_leader, deafen_leader, deafen_follower, bridge, split, full_disk
) | _named(cut_while_adding, cut_while_removing)
