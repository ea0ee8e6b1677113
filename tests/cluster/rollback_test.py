"""The latest release has the highest cluster level of this one, so an upgrade from it can be undone, also after its finish."""

from contextlib import ExitStack
from pathlib import Path

import pytest

from caserver.common.environment import release
from caserver.server.state.stored.level_numbers import HIGHEST_LEVEL
from tests.testkit.judges.invariants import verifies
from tests.testkit.processes.cluster import ACL_SETTINGS, MANAGEMENT, SLOW_POLL, Cluster, Node, wait_for
from tests.testkit.processes.mixed_cluster import (
    CURRENT,
    ROOTS,
    Traffic,
    cli,
    joined_agent,
    lead,
    level,
    read,
    send_snapshot,
    start,
    write,
)
from tests.testkit.processes.other_releases import FORMER, installed
from tests.testkit.processes.workload_agent import WorkloadAgent

Program = dict[str, str]


@pytest.fixture(scope="module")
def former() -> Program:
    return installed(FORMER.commit)


class Host:
    """A joined host whose agent can change its release, and keeps its key, its state file and its files."""

    def __init__(self, cluster: Cluster, stack: ExitStack, name: str, program: Program) -> None:
        self._stack = stack
        self._directory = cluster.directory / name
        self.files = self._directory / "files"
        agent = joined_agent(cluster, self._directory, program, HostName=name)
        with (self._directory / "workload.hcl").open("a") as settings:
            settings.write(f'state_file = "{self._directory}/state"\n')
        self.agent = stack.enter_context(agent)

    @property
    def leaf(self) -> str:
        return (self.files / "cert.pem").read_text()

    def replace(self, program: Program) -> None:
        assert self.agent.stop() == 0
        (self._directory / "notify").unlink()
        self.agent = self._stack.enter_context(WorkloadAgent(self._directory, *self.agent.arguments, environ=program))


def releases_of(node: Node) -> list[str]:
    return [line.split()[1] for line in cli(node, "upgrade").splitlines()[1:4]]


def rotate(node: Node, hosts: list[Host]) -> None:
    write(node, "/v1/connect/ca/rotate")
    active = {root["RootCert"] for root in read(node, ROOTS)["Roots"] if root["Active"]}
    wait_for("new leaves of all agents", lambda: all(verifies(host.leaf, active) for host in hosts) or None)


def dismiss(node: Node, name: str) -> None:
    """Dismiss a killed host. The servers refuse that for some seconds, while they expect its next query."""
    path = f"/v1/connect/ca/dismiss?name={name}"
    wait_for(f"the dismissal of {name}", lambda: node.put(path, token=MANAGEMENT).status == 200 or None, poll=SLOW_POLL)


def assert_clean_logs(cluster: Cluster, hosts: list[Host]) -> None:
    signs = ("differs", "Traceback", "ignoring the stored records")
    logs = [*(node.log for node in cluster), *(host.agent.log for host in hosts)]
    assert [line for log in logs for line in log.splitlines() if any(sign in line for sign in signs)] == []


def test_an_upgrade_is_undone_under_traffic_even_after_its_finish(tmp_path: Path, former: Program) -> None:
    connect = {"ca_config": {"csr_max_per_second": 0}}
    with Cluster(tmp_path, connect=connect, settings={"acl": ACL_SETTINGS}) as cluster, ExitStack() as stack:
        n1, n2, n3 = cluster
        for node in cluster:
            node.release = former
        cluster.start_ready()
        _, moved = hosts = [Host(cluster, stack, name, former) for name in ("old", "moved")]

        with Traffic(cluster, [host.files for host in hosts]) as traffic:
            leaf = moved.leaf
            moved.replace(CURRENT)
            traffic.replace(n1, CURRENT)
            assert releases_of(n2) == [release(), FORMER.version, FORMER.version]
            lead(cluster, n1)
            send_snapshot(traffic, n2, former)  # n3 stops here if its state has other bytes than the leader's
            traffic.replace(n2, CURRENT)
            traffic.replace(n3, CURRENT)
            assert f"Cluster level {HIGHEST_LEVEL};" in cli(n3, "upgrade finish")
            assert (level(n3), moved.leaf) == (FORMER.level, leaf)
            rotate(n3, hosts)
            cli(n3, f"backup {tmp_path}/upgraded.snap")

            leaf = moved.leaf
            moved.replace(former)
            for node in cluster:
                traffic.replace(node, former)
            assert (releases_of(n1), moved.leaf) == ([FORMER.version] * 3, leaf)
            cli(n1, f"restore {tmp_path}/upgraded.snap", program=former)
            traffic.flows()

        assert len(read(n1, ROOTS)["Roots"]) == 2
        rotate(n1, hosts)
        assert_clean_logs(cluster, hosts)


def test_each_release_finishes_a_revocation_that_the_other_has_begun(tmp_path: Path, former: Program) -> None:
    with Cluster(tmp_path, settings={"acl": ACL_SETTINGS}) as cluster, ExitStack() as stack:
        n1, n2, _ = cluster
        for node in cluster:
            node.release = former
        cluster.start_ready()
        hosts = [Host(cluster, stack, name, program) for name, program in (("old", former), ("new", CURRENT))]

        for name, before, after in (("first", former, CURRENT), ("second", CURRENT, former)):
            stolen, away = (Host(cluster, stack, f"{name}-{role}", before) for role in ("stolen", "away"))
            for host in (stolen, away):
                host.agent.kill()
            write(n1, f"/v1/connect/ca/revoke?host={name}-stolen&finish&settle=0s")

            # The release changes from the command to the server that it asks, and again from there to the leader.
            assert cluster.stop(n1) == 0
            start(cluster, n1, after)
            for program, asked, leader in ((before, n1, n2), (after, n2, n1)):
                lead(cluster, leader)
                assert f"host {name}-away" in cli(asked, "holders", program=program)
            for node in cluster.nodes[1:]:
                assert cluster.stop(node) == 0
                start(cluster, node, after)
            assert verifies(stolen.leaf, {root["RootCert"] for root in read(n1, ROOTS)["Roots"]})

            dismiss(n1, f"{name}-away")
            assert f"Revoked: host {name}-stolen." in cli(n1, "revoke -continue", program=before)

            (root,) = (listed["RootCert"] for listed in read(n1, ROOTS)["Roots"])
            assert not verifies(stolen.leaf, {root})
            for host in hosts:
                assert ((host.files / "roots.pem").read_text(), verifies(host.leaf, {root})) == (root, True)
        assert_clean_logs(cluster, hosts)
