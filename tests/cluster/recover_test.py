"""Offline changes of the list of servers, as in the manual: more servers, fewer servers, and recovery by a survivor."""

from __future__ import annotations

import shutil
from functools import partial
from pathlib import Path

from tests.testkit.judges.invariants import Witness, check_invariants
from tests.testkit.judges.leaks import files_in, leaks
from tests.testkit.processes.cluster import Cluster, Node, run_cli, wait_for
from tests.testkit.processes.recovery import exported, import_everywhere, imported, stop, told
from tests.testkit.programs import openssl
from tests.testkit.waiting import HANG_LIMIT

FIVE = ("n1", "n2", "n3", "n4", "n5")


def _ended(node: Node) -> bool | None:
    return None if node.running else True


def test_growing_from_one_to_three_to_five_and_back(tmp_path: Path) -> None:
    witness = Witness()
    with Cluster(tmp_path, ("n1",)).start_ready() as one:
        (node,) = one
        body = {"Provider": "consul", "Config": {"LeafCertTTL": "48h"}}
        assert node.put("/v1/connect/ca/configuration", body).status == 200
        witness.leaf(node, "before")
        before = told(node)
        stop(one)
        files = [exported(node)]
        secret = (node.data_dir / "cluster_secret").read_text().strip()

    for names in (FIVE[:3], FIVE, FIVE[2:]):
        with Cluster(tmp_path, names, secret=secret) as cluster:
            old = next(node for node in cluster if node.data_dir.exists())
            cluster.start(old)  # a new list in the configuration is not enough
            cluster.wait_for_log("the `peer` blocks differ from the list of servers", old)
            cluster.kill(old)
            if len(files) == 1:  # alone, it has led another term
                files[0].unlink()
                files = [exported(old)]
            import_everywhere(cluster, files)
            cluster.start_ready()
            assert all(told(each) == before for each in cluster)
            witness.leaf(cluster.followers()[0], f"among-{len(names)}")
            check_invariants(cluster, witness)
            cluster.kill(cluster.leader())
            witness.leaf(cluster.answering[0], "without-its-leader")
            stop(cluster)
            majority = cluster.nodes[: len(names) // 2 + 1]
            files = [exported(each) for each in majority]


def test_a_needless_import_on_one_server_is_undone_without_stopping_the_others(tmp_path: Path) -> None:
    witness = Witness()
    with Cluster(tmp_path).start_ready() as cluster:
        leader, (odd, _) = cluster.leader(), cluster.followers()
        cluster.stop(odd)
        assert imported(odd, [exported(odd)], "-survivor").returncode == 0
        cluster.start(odd)

        cluster.wait_for_log("if it was a mistake, keep the other side", leader)
        wait_for("an answer", partial(odd.try_get, "/v1/status/live"))
        assert [bool(node.get("/v1/status/leader").json()) for node in (leader, odd)] == [True, False]
        cluster.stop(odd)
        odd.wipe()
        odd.extra.append("-rejoin")
        cluster.start(odd)

        cluster.wait_for_log("promoted to voter", odd)
        witness.leaf(odd, "after")
        check_invariants(cluster, witness)


def test_old_disks_that_elect_a_leader_give_way_to_the_recovered_server(tmp_path: Path) -> None:
    with Cluster(tmp_path).start_ready() as cluster:
        kept, *old = cluster.nodes
        stop(cluster)
        for node in old:
            shutil.copytree(node.data_dir, tmp_path / f"old-{node.name}")
        cluster.start_ready()
        assert kept.configure(LeafCertTTL="48h").status == 200
        before = told(kept)
        stop(cluster)
        files = [exported(kept)]
        assert imported(kept, files, "-survivor").returncode == 0
        for node in old:
            node.wipe()
            shutil.copytree(tmp_path / f"old-{node.name}", node.data_dir, dirs_exist_ok=True)
        cluster.start()
        cluster.wait_ready(*old)

        cluster.wait_for_log("keep the side that got it, even if only the other has a leader", kept)
        for node in old:
            cluster.stop(node)
            node.wipe()
            assert imported(node, files, "-survivor").returncode == 0
        cluster.start(*old)

        cluster.wait_ready()
        assert all(told(node) == before for node in cluster)


def test_a_lost_majority_is_recovered_from_the_survivor_only_with_the_flag(tmp_path: Path) -> None:
    witness = Witness()
    secret, patience = "MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY=", {"raft_multiplier": 2, "rpc_hold_timeout": "2s"}
    with Cluster(tmp_path, secret=secret, settings={"performance": patience}) as cluster:
        cluster.start_ready()
        survivor, *lost = cluster.nodes
        own = openssl.make_root(tmp_path / "own", survivor.get("/v1/connect/ca/roots").json()["TrustDomain"])
        assert survivor.put("/v1/connect/ca/configuration", own.configuration()).status == 200
        witness.leaf(survivor, "before")
        before = told(survivor)
        stop(cluster)
        for node in lost:
            for file in node.data_dir.iterdir():
                file.unlink()

        for node in lost:
            node.extra.append("-rejoin")
        cluster.start()
        for node in cluster:
            wait_for(f"{node.name} to answer", partial(node.try_get, "/v1/status/live"))
        assert survivor.put("/v1/connect/ca/configuration", {"Provider": "consul"}, timeout=HANG_LIMIT).status in (
            500,
            503,
        )
        assert [node.get("/v1/status/leader").json() for node in cluster] == [
            ""
        ] * 3  # and no server initializes another CA
        for node in cluster:
            cluster.kill(node)
            node.extra.clear()

        files = [exported(survivor)]
        refused = imported(survivor, files)
        assert refused.returncode == 1
        assert "1 of 3 servers are exported, a majority of 2 is needed" in refused.stderr

        loud = imported(survivor, files, "-survivor")
        assert loud.returncode == 0, loud.stderr
        assert "WARNING: there are exports of only 1 of the 3 old servers" in loud.stderr
        import_everywhere(cluster, files, "-survivor")  # the second import on the first server changes nothing
        cluster.start_ready()
        assert all(told(node) == before for node in cluster)
        check_invariants(cluster, witness)
        written = [file for node in cluster for file in node.data_dir.iterdir()] + files
        assert any(file.suffix == ".old" for file in written)
        assert not leaks(files_in(*written), own.key)
        for file in written:
            assert file.stat().st_mode & 0o777 == 0o600, file

        again = cluster.followers()[0]
        cluster.kill(again)
        for file in again.data_dir.iterdir():
            file.unlink()
        assert imported(again, files, "-survivor").returncode == 0
        cluster.start(again)
        cluster.wait_for_log("holds an import and no later entry", again)
        wait_for("the node to end", partial(_ended, again))
        again.extra.append("-rejoin")
        cluster.start(again)
        cluster.wait_for_log("promoted", again)
        assert told(again) == before


def test_refused_imports_change_nothing(tmp_path: Path) -> None:
    with Cluster(tmp_path).start_ready() as cluster:
        first, second, third = cluster

        running = run_cli("operator", "recover", "export", f"-config-file={first.config_file}")
        assert (running.returncode, "another caserver process uses the data directory" in running.stderr) == (1, True)
        cluster.kill(first)
        files = [exported(first)]
        busy = imported(second, files, "-survivor")
        assert (busy.returncode, "another caserver process uses the data directory" in busy.stderr) == (1, True)

        stop(cluster)
        files = [exported(each) for each in (second, third)]
        cluster.start(second, third)
        cluster.wait_ready(second, third)
        second.put("/v1/connect/ca/configuration", {"Provider": "consul", "Config": {"LeafCertTTL": "48h"}})
        stop(cluster)
        stale = imported(second, files)
        assert (stale.returncode, "has run since it was exported" in stale.stderr) == (1, True)

        fresh = [exported(each) for each in (second, third)]
        done = imported(second, fresh)
        assert done.returncode == 0, done.stderr
        cluster.start(first, second)
        cluster.wait_for_log("it has generation 0", second)
        cluster.wait_for_log("they differ in a `caserver recover import`", first)
        assert all(node.running for node in (first, second))
        for node in (first, second):
            cluster.kill(node)

        for node in (first, third):
            assert imported(node, fresh).returncode == 0
        cluster.start_ready()
        shown = first.get("/v1/connect/ca/configuration").json()
        assert shown["Config"]["LeafCertTTL"] == "48h"
