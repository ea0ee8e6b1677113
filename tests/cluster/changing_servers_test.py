"""Real servers are added, replaced and removed while their cluster runs."""

import itertools
import shutil
import sys

import pytest

from tests.testkit.processes.changing import LONG_TIMEOUTS, check_load, check_removed, replace_all, steady_load
from tests.testkit.processes.cluster import CONFIGURATION, Cluster, run_cli
from tests.testkit.processes.recovery import exported, import_everywhere, imported, stop, told
from tests.testkit.trials.torture_load import CONNECT

LEAF = "/v1/agent/connect/ca/leaf/"
NAMES = (f"m{number}" for number in itertools.count(1))
SERVICES = (f"s{number}" for number in itertools.count(1))


@pytest.fixture(scope="module")
def shared(tmp_path_factory):
    with Cluster(tmp_path_factory.mktemp("changing")).start_ready() as cluster:
        yield cluster


@pytest.fixture
def cluster(shared):
    """Three running servers, before and after each test."""
    assert len(shared.answering) == len(shared.nodes) == 3, "an earlier test has failed"
    shared.wait_ready()
    yield shared
    sys.stdout.write(shared.logs())  # shown after a failure


def started(cluster, *contacts, name=None):
    node = cluster.newcomer(name or next(NAMES), *contacts)
    cluster.start(node)
    return node


def added(cluster, *contacts, name=None):
    cluster.add(node := started(cluster, *contacts, name=name))
    return node


def remove(cluster, node):
    cluster.remove(node)
    assert node.exit_code() == 0


def lead(cluster, node):
    assert node.put(f"/v1/operator/raft/transfer-leader?id={node.name}").status == 200
    assert cluster.leader() is node


def check_serving(cluster):
    cluster.wait_listed()
    for node in cluster.answering:
        assert node.get(LEAF + next(SERVICES)).status == 200


def cli(node, words, *, code=0):
    done = run_cli(*words.split(), environ={"CONSUL_HTTP_ADDR": node.url})
    assert done.returncode == code, done.stdout + done.stderr
    return done.stdout + done.stderr


def test_one_server_grows_to_five_and_shrinks_to_three_others_under_load(tmp_path):
    with Cluster(tmp_path, ["n1"], connect=CONNECT, settings=LONG_TIMEOUTS, grows=True).start_ready() as cluster:
        with steady_load(cluster) as load:
            steps = [(kind, len(cluster.nodes)) for kind in replace_all(cluster, load)]
            cluster.wait_listed()
            for node in cluster.outside:
                check_removed(cluster, node)
            check_load(cluster, load)

        assert [size for _, size in steps] == [2, 3, 4, 5, 4, 3, 4, 3]
        assert {"remove the leader", "remove a follower"} < {kind for kind, _ in steps}
        assert [node.name for node in cluster] == ["n4", "n5", "n6"]
        assert not [node.name for node in (*cluster, *cluster.outside) if "Traceback" in node.log]


def test_a_dead_leader_is_replaced_and_a_removal_without_a_majority_is_refused(cluster):
    dead = cluster.leader()
    cluster.kill(dead)
    leader = cluster.leader()
    (follower,) = cluster.followers()

    for node in (follower, leader):
        refusal = cli(follower, f"operator raft remove-peer -id={node.name}", code=1)
        assert f"have no majority without {dead.name}" in refusal
    check_serving(cluster)
    new = added(cluster, follower)
    cluster.remove(dead)

    cluster.pause(follower)  # the majority now needs the new server
    lead(cluster, new)
    assert leader.get(LEAF + next(SERVICES)).status == 200
    cluster.resume(follower)
    check_serving(cluster)
    cluster.start(dead)
    check_removed(cluster, dead)


def test_a_server_that_was_away_learns_its_removal_from_the_only_server_that_it_knows(cluster):
    kept, replaced, away = cluster
    first, second = started(cluster), started(cluster)
    assert cluster.stop(away) == 0
    cluster.add(first)
    cluster.add(second)
    remove(cluster, replaced)
    cluster.remove(away)
    lead(cluster, first)

    cluster.start(away)

    check_removed(cluster, away)
    assert kept.running
    check_serving(cluster)


@pytest.mark.parametrize("kept", [1, 0])
def test_a_server_that_was_away_learns_who_replaced_the_others(cluster, kept):
    away, *others = cluster
    newcomers = [started(cluster) for _ in others[kept:]]
    assert cluster.stop(away) == 0
    for old, new in zip(others[kept:], newcomers, strict=True):
        cluster.add(new)
        remove(cluster, old)
    lead(cluster, newcomers[0])

    cluster.start(away)

    cluster.wait_ready(away)
    lead(cluster, away)
    check_serving(cluster)


def test_a_name_is_used_again_at_another_address_despite_outdated_peer_blocks(cluster):
    old, restarted, other = cluster
    for node in (restarted, other):
        node.write_peers(cluster)
        assert cluster.stop(node) == 0
        cluster.start(node)
        cluster.wait_ready(node)
    remove(cluster, old)

    new = added(cluster, other, name=old.name)

    lead(cluster, new)
    check_serving(cluster)  # the others forward to the new address
    assert cluster.stop(restarted) == 0
    cluster.start(restarted)
    cluster.wait_ready(restarted)
    check_serving(cluster)


def test_a_restore_keeps_the_present_servers_and_a_newcomer_gets_them_with_a_snapshot(cluster):
    first, second, kept = cluster
    backup, ttl = kept.get("/v1/snapshot").body, kept.get(CONFIGURATION).json()["Config"]["LeafCertTTL"]
    added(cluster)
    remove(cluster, first)
    assert kept.configure(LeafCertTTL="31h").status == 200

    assert kept.put("/v1/snapshot", backup).status == 200
    check_serving(cluster)

    for node in cluster:
        cluster.wait_for_log("wrote a snapshot", node)  # a restore shortens the log
    new = added(cluster)
    remove(cluster, second)
    assert (new.data_dir / "snapshot").exists()
    assert "wrote a snapshot" not in new.log
    cluster.kill(new)
    cluster.start(new)
    cluster.wait_ready(new)
    lead(cluster, new)
    assert new.get(CONFIGURATION).json()["Config"]["LeafCertTTL"] == ttl
    check_serving(cluster)


def test_the_offline_recovery_follows_online_changes_and_they_follow_it(cluster):
    added(cluster)
    remove(cluster, cluster.nodes[0])
    before = told(cluster.leader())
    stop(cluster)

    files = [exported(node) for node in cluster.nodes[1:]]  # a majority of the present list only
    assert "which the cluster had removed" in imported(cluster.nodes[0], files).stderr  # its blocks are outdated
    shutil.rmtree(cluster.nodes[0].data_dir)
    for node in cluster:
        node.write_peers(cluster)
        node.extra.clear()
    import_everywhere(cluster, files)
    cluster.start_ready()

    added(cluster)
    remove(cluster, cluster.nodes[0])
    assert all(told(node) == before for node in cluster)
    check_serving(cluster)


def test_the_first_server_of_a_grown_cluster_creates_no_second_ca_after_losing_its_disk(tmp_path):
    with Cluster(tmp_path, ["n1"], grows=True).start_ready() as cluster:
        (first,) = cluster
        before = told(first)
        for node in [started(cluster), started(cluster)]:
            cluster.add(node)
        cluster.kill(first)
        first.wipe()

        cluster.start(first)

        assert first.exit_code() == 1
        assert "start it with -rejoin" in first.log.splitlines()[-1]
        first.write_peers(cluster.nodes[1:2])
        first.extra = ["-rejoin"]
        cluster.start(first)
        cluster.wait_ready(first)
        assert told(first) == before
