"""Snapshots of real clusters: restored under load, while the leader dies, and into another cluster."""

from __future__ import annotations

import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any

from tests.testkit.judges.invariants import Witness, check_invariants, verifies
from tests.testkit.processes.cluster import Cluster, Node, Reply, run_cli, wait_for
from tests.testkit.processes.snapshots import OTHER_SECRET, SECRET, roots, saved
from tests.testkit.rigs.nodes import csr_for
from tests.testkit.traffic.load import change_ttl, under_load

KEYRING = "/v1/operator/keyring"
ROTATION: dict[str, Any] = {"PrivateKeyBits": 384, "CSRMaxPerSecond": 0}
DELAYS = (0.02, 0.06, 0.15)  # seconds from the request to the kill; a restore takes about 0.2 s


def restored(node: Node, data: bytes) -> Reply:
    return node.put("/v1/snapshot", data)


def restorable(node: Node) -> tuple[list[str], dict[str, Any]]:
    """Return roots and configuration, which a restore brings back."""
    shown = node.get("/v1/connect/ca/configuration?consistent").json()["Config"]
    return sorted(root["RootCert"] for root in roots(node)), shown


def fill(node: Node, leaves: int) -> None:
    """Issue so many leaves that a restore needs several commands."""
    trust_domain = node.get("/v1/connect/ca/roots").json()["TrustDomain"]
    for first in range(0, leaves, 100):
        csrs = [csr_for(f"filling-{first + number}", trust_domain=trust_domain) for number in range(100)]
        reply = node.put("/v1/connect/ca/sign", {"CSRs": csrs})
        assert all("CertPEM" in each for each in reply.json())


def test_clients_see_no_error_during_a_restore(tmp_path: Path) -> None:
    with Cluster(tmp_path).start_ready() as cluster, under_load(cluster) as load:
        leader, through = cluster.leader(), cluster.followers()[0]
        load.more()
        before, data = restorable(through), saved(through)
        shown = change_ttl(through, 48)
        load.more()
        assert restored(through, data).status == 200
        load.more(30)
        after = through.get("/v1/connect/ca/configuration?consistent").json()

        assert restorable(through) == before
        assert after["ModifyIndex"] > shown["ModifyIndex"]
        assert all(restorable(node) == before for node in cluster)
        assert not load.errors
        load.end()
        check_invariants(cluster, load.witness)
        assert restored(leader, data).status == 200
        check_invariants(cluster, load.witness)


def test_a_restore_happens_completely_or_not_at_all_when_the_leader_is_killed(tmp_path: Path) -> None:
    with Cluster(tmp_path).start_ready() as cluster:
        through = cluster.followers()[0]
        assert through.configure(CSRMaxPerSecond=0).status == 200
        fill(through, 1200)
        data, saved_state = saved(through), restorable(through)
        for delay in DELAYS:
            assert through.configure(**ROTATION).status == 200
            now, leader = restorable(through), cluster.leader()
            if leader is through:
                through = cluster.followers()[0]
            with ThreadPoolExecutor(1) as background:
                restore = background.submit(restored, through, data)
                time.sleep(delay)
                cluster.kill(leader)
            reply = restore.result()
            cluster.restart(leader)
            cluster.wait_ready()

            found = restorable(through)
            assert found in (saved_state, now)
            if reply.status == 200:
                assert found == saved_state
            else:
                assert "outcome unknown" in reply.text or found == now, reply.text
            assert all(restorable(node) == found for node in cluster)
            assert through.get("/v1/agent/connect/ca/leaf/after-the-kill").status == 200
        wait_for(
            "the end of the abandoned restore",
            lambda: True if restored(through, data).status == 200 else None,
        )
        assert restorable(through) == saved_state


def test_a_new_cluster_with_the_same_secret_takes_a_snapshot(tmp_path: Path) -> None:
    witness = Witness()
    with Cluster(tmp_path / "old", secret=SECRET).start_ready() as old:
        node = old.followers()[0]
        assert node.configure(**ROTATION).status == 200
        leaf = witness.leaf(node, "before")
        bundle = {root["RootCert"] for root in roots(node)}
        file = tmp_path / "backup.snap"
        done = run_cli("snapshot", "save", f"-http-addr={node.url}", str(file))
        assert (done.returncode, done.stderr) == (0, "")
        saved_state = restorable(node)
        trust_domain = node.get("/v1/connect/ca/roots").json()["TrustDomain"]

    with Cluster(tmp_path / "new", ("m1", "m2", "m3"), secret=SECRET).start_ready() as new:
        node = new.followers()[0]
        held = witness.leaf(node, "web")
        done = run_cli("snapshot", "restore", f"-http-addr={node.url}", str(file))
        assert (done.returncode, done.stdout.splitlines()[0]) == (0, "Restored snapshot")
        assert "cannot know what happened" in done.stderr
        assert all(restorable(each) == saved_state for each in new)
        fresh = node.get("/v1/agent/connect/ca/leaf/web").json()
        assert fresh["ServiceURI"].startswith(f"spiffe://{trust_domain}/")
        assert fresh["SerialNumber"] != held["SerialNumber"]
        assert verifies(leaf["CertPEM"], {root["RootCert"] for root in roots(node)})
        assert verifies(fresh["CertPEM"], bundle)
        for each in new:  # the servers keep their own cluster ID after the restore, so they accept each other
            new.kill(each)
        new.start_ready()
        assert all(restorable(each) == saved_state for each in new)
        lost = new.followers()[0]
        new.kill(lost)
        lost.wipe()
        lost.extra.append("-rejoin")
        new.restart(lost)
        new.wait_for_log("promoted", lost)
        wait_for("the roots at the wiped server", partial(_agrees, lost, saved_state))


def _agrees(node: Node, saved_state: tuple[list[str], dict[str, Any]]) -> bool | None:
    reply = node.try_get("/v1/connect/ca/roots?stale")
    listed = [] if reply is None or reply.status != 200 else [root["RootCert"] for root in reply.json()["Roots"]]
    return True if sorted(listed) == saved_state[0] else None


def test_a_snapshot_of_another_secret_is_refused_until_the_secret_is_listed(tmp_path: Path) -> None:
    names = ("s1",)
    with Cluster(tmp_path / "old", names, settings={"cluster_secret": SECRET}).start_ready() as old:
        data, saved_state = saved(old.nodes[0]), restorable(old.nodes[0])

    with Cluster(tmp_path / "new", names, settings={"cluster_secret": OTHER_SECRET}).start_ready() as new:
        now = restorable(new.nodes[0])
        refused = restored(new.nodes[0], data)
        assert (refused.status, "list the secret of the cluster that saved it" in refused.text) == (400, True)
        assert restorable(new.nodes[0]) == now

    with Cluster(tmp_path / "new", names, settings={"cluster_secret": [OTHER_SECRET, SECRET]}).start_ready() as both:
        (node,) = both
        assert restored(node, data).status == 200
        assert restorable(node) == saved_state
        # Not by the log line: the restore ends the leader's running work, also after it has proposed the new seals.
        wait_for("a removable key", lambda: any(key["Removable"] for key in node.get(KEYRING).json()["Keys"]) or None)
        assert node.get("/v1/agent/connect/ca/leaf/web").status == 200
