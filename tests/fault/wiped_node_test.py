"""Servers that lost their disk and rejoin under the same name."""

from __future__ import annotations

import json
from functools import partial
from pathlib import Path

from tests.testkit.judges.invariants import Witness, check_invariants
from tests.testkit.processes.cluster import Cluster, Node, wait_for
from tests.testkit.traffic.load import change_ttl, under_load


def degradations(node: Node) -> list[str]:
    return [each["Code"] for each in node.get("/v1/status/ready").json()["Degraded"]]


def test_a_wiped_server_has_no_vote_until_it_rejoins(tmp_path: Path) -> None:
    """Its empty journal must not help a candidate to a majority. With -rejoin it catches up and gets its vote back."""
    with Cluster(tmp_path).start_ready() as cluster:
        witness = Witness()
        wiped = cluster.followers()[0]
        other = next(node for node in cluster.followers() if node is not wiped)
        shown = cluster.leader().get("/v1/connect/ca/configuration").json()
        cluster.kill(wiped)
        wiped.wipe()

        cluster.start(wiped)
        wait_for("the wiped server to stop", lambda: None if wiped.running else True)
        assert "-rejoin" in wiped.log

        wiped.extra.append("-rejoin")
        cluster.start(wiped)
        cluster.wait_ready(wiped)
        wait_for("the vote of the wiped server", lambda: None if "NotAVoter" in degradations(wiped) else True)
        cluster.kill(next(node for node in cluster.answering if node is not wiped and node is not other))
        assert wiped.get("/v1/connect/ca/configuration?consistent").json() == shown
        witness.leaf(wiped, "after-the-rejoin")
        witness.leaf(other, "after-the-rejoin")


def test_clients_see_no_error_while_a_wiped_server_rejoins(tmp_path: Path) -> None:
    with Cluster(tmp_path).start_ready() as cluster, under_load(cluster) as load:
        load.more()
        wiped = cluster.leader()
        survivor = cluster.followers()[0]
        with load.without(wiped):
            cluster.kill(wiped)
            wiped.wipe()
            shown = change_ttl(survivor, 48)
            load.more()
            wiped.extra.append("-rejoin")
            cluster.start(wiped)
            cluster.wait_for_log("promoted", wiped)
        load.more()
        wiped.extra.clear()
        with load.without(wiped):
            assert cluster.stop(wiped) == 0
            cluster.start(wiped)  # it has data again, so it needs no flag
        other = next(node for node in cluster.answering if node not in (wiped, survivor))
        with load.without(other):
            cluster.kill(other)  # now a majority needs the wiped server
            assert wiped.get("/v1/connect/ca/configuration?consistent").json() == shown
            load.witness.saw_configuration(change_ttl(wiped, 49)["ModifyIndex"])
            cluster.start(other)
        load.more()
        load.end()

        assert load.errors == []
        check_invariants(cluster, load.witness)


def test_a_new_cluster_does_not_form_while_one_server_wants_to_rejoin(tmp_path: Path) -> None:
    with Cluster(tmp_path) as cluster:
        learner, *others = cluster.nodes
        learner.extra.append("-rejoin")
        cluster.start()

        def reports(node: Node, words: str) -> bool | None:
            reply = node.try_get("/v1/status/ready")
            if reply is None:
                return None
            found = {each["Code"]: each["Reason"] for each in json.loads(reply.text)["Degraded"]}
            return True if reply.status == 503 and words in found.get("NotFounded", "") else None

        wait_for("the reason at the learner", lambda: reports(learner, "nothing to rejoin"))
        for node in others:
            wait_for(f"the reason at {node.name}", partial(reports, node, f"{learner.name} (learner: "))

        cluster.stop(learner)
        learner.wipe()
        learner.extra.remove("-rejoin")
        cluster.start(learner)
        cluster.wait_ready()
