"""Servers under load: the check process of the leader, and replies that many requests share."""

from __future__ import annotations

import os
import re
import signal
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from tests.testkit.judges.invariants import verifies
from tests.testkit.processes.cluster import Cluster, wait_for
from tests.testkit.rigs.nodes import csr_for

ROOTS = "/v1/connect/ca/roots"


@pytest.fixture
def cluster(tmp_path):
    with Cluster(tmp_path, connect={"ca_config": {"csr_max_per_second": 0}}) as cluster:
        yield cluster.start_ready()


def sign_at_each(cluster):
    """Sign a list of CSRs through each server at once; all must get their leaves."""
    roots = cluster.leader().get(ROOTS).json()
    services = [f"service-{number}" for number in range(100)]
    body = {"CSRs": [csr_for(each, trust_domain=roots["TrustDomain"]) for each in services]}
    with ThreadPoolExecutor() as pool:
        for leaves in pool.map(lambda node: node.put("/v1/connect/ca/sign", body).json(), cluster):
            assert [each.get("Service") for each in leaves] == services
            assert verifies(leaves[-1]["CertPEM"], {each["RootCert"] for each in roots["Roots"]})


def check_process(cluster):
    """Keep the leader busy until it has a check process; return the leader and the PID of that process."""

    def started():
        sign_at_each(cluster)
        leader = cluster.leader()
        found = re.search(r"started the check process.*pid=(\d+)", leader.log)
        return found and (leader, int(found[1]))

    return wait_for("the check process", started)


def runs(pid):
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2][0] != "Z"
    except OSError:
        return False


needs_two_cores = pytest.mark.skipif(len(os.sched_getaffinity(0)) < 2, reason="one core has no check process")


@needs_two_cores
def test_no_request_is_lost_with_a_hanging_check_process(cluster):
    leader, pid = check_process(cluster)
    sign_at_each(cluster)
    os.kill(pid, signal.SIGSTOP)

    sign_at_each(cluster)

    cluster.wait_for_log("the check process failed", leader)
    assert not runs(pid)


@needs_two_cores
def test_the_check_process_ends_with_a_killed_server(cluster):
    leader, pid = check_process(cluster)

    leader.process.kill()

    wait_for("its end", lambda: None if runs(pid) else True)


def test_each_form_of_the_roots_shows_a_rotation_at_once(cluster):
    forms = [(node, f"{ROOTS}{query}") for node in cluster for query in ("", "?pem=true", "?pretty", "?servers")]
    for count in (1, 2, 3):
        for node, path in forms * 2:
            reply = node.get(path)
            if "pem" in path:
                assert all(each["RootCert"] in reply.text for each in node.get(ROOTS).json()["Roots"])
            else:
                assert len(reply.json()["Roots"]) == count
            assert reply.text.startswith("{\n") == ("pretty" in path)
            assert ("x-caserver-servers" in reply.headers) == ("servers" in path)
        cluster.leader().put("/v1/connect/ca/rotate").json()
