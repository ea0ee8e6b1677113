"""Replaces all servers of a real cluster under load, for tests and for ``scripts/bench peers``."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from http import HTTPStatus

from caserver.server.daemon.daemon import EXIT_REFUSED
from tests.testkit.processes.cluster import HELD_FOR, Cluster, Node
from tests.testkit.trials.torture_load import TortureLoad
from tests.testkit.trials.torture_verdict import judge

RATE = 100  # new leaves each second
PAUSE = 0.25  # mean seconds between two calls of the other clients
LONG_TIMEOUTS = {"performance": {"raft_multiplier": 3, "rpc_hold_timeout": f"{HELD_FOR}s"}}  # for a busy machine
REMOVED = "this server was removed from its cluster"


def steady_load(cluster: Cluster) -> TortureLoad:
    """Return the clients, without rotations: the leaves that a rotation replaces would hide the cost of a change."""
    return TortureLoad(cluster.nodes, seed=1, pause=PAUSE, rate=RATE, rotations=0)


def replace_all(cluster: Cluster, load: TortureLoad) -> Iterator[str]:
    """Grow from n1, or n1 to n3, to five servers, and end with n4 to n6. Yield the kind of each finished step.

    A newcomer knows one member, and no file of a member changes.
    """
    for numbers in (range(len(cluster.nodes) + 1, 4), (4, 5)):
        yield from _add(cluster, load, [f"n{number}" for number in numbers])
    first = cluster.nodes[:3]
    if cluster.leader() is not first[0]:
        assert first[0].put("/v1/operator/raft/transfer-leader?id=n1").status == HTTPStatus.OK
    yield _remove(cluster, load, first.pop(0))
    leader = cluster.leader()
    follower, last = sorted(first, key=lambda node: node is leader)
    yield _remove(cluster, load, follower)
    yield from _add(cluster, load, ["n6"])
    yield _remove(cluster, load, last)


def _add(cluster: Cluster, load: TortureLoad, names: list[str]) -> Iterator[str]:
    newcomers = [cluster.newcomer(name, cluster.nodes[-1]) for name in names]
    for node in newcomers:
        cluster.start(node)
    for node in newcomers:
        cluster.add(node)
        load.use(node)
        yield "add a server"


def _remove(cluster: Cluster, load: TortureLoad, node: Node) -> str:
    role = "the leader" if cluster.leader() is node else "a follower"
    with load.leaving(node):
        cluster.remove(node)
        assert node.exit_code() == 0, node.log
    return f"remove {role}"


def check_load(cluster: Cluster, load: TortureLoad) -> None:
    """No request to a member failed, and every acknowledged write is kept. It stops the cluster."""
    violations = judge(cluster, load)
    assert not violations, "\n".join(violations)
    records = load.records
    failed = Counter(f"{each.call}: {each.reason}" for each in records.errors if not each.excused)
    assert not failed, "\n".join(f"{count} x {text}" for text, count in failed.items())
    assert records.timed
    assert any(each.changes for each in records.history)


def check_removed(cluster: Cluster, node: Node, *, may_know: bool = False) -> None:
    """A removed server ends in order, and refuses the next start. With ``may_know``, this start may be the next one."""
    for codes in ({0, EXIT_REFUSED} if may_know else {0}, {EXIT_REFUSED}):
        code = node.exit_code()
        said = node.log.rpartition("agent started")[2] if code == 0 else node.log.splitlines()[-1]
        assert code in codes, f"the removed server {node.name} ended with {code}"
        assert REMOVED in said, f"{node.name} does not say that it was removed"
        if 0 in codes:
            cluster.start(node)
