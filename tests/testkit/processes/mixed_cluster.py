"""Runs and uses a cluster whose real servers are of several releases."""

from __future__ import annotations

import itertools
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from http.client import HTTPConnection

import pytest

from caserver.server.raft.engine import SNAPSHOT_EVERY
from tests.testkit.judges.invariants import verifies
from tests.testkit.processes.cluster import MANAGEMENT, run_cli, wait_for
from tests.testkit.processes.other_releases import V0_2, installed
from tests.testkit.processes.workload_agent import WorkloadAgent
from tests.testkit.spellings import with_short_names
from tests.testkit.traffic.handshake import Proxy, shake
from tests.testkit.waiting import HANG_LIMIT

CURRENT: dict[str, str] = {}
FINISH = "run: caserver upgrade finish"
LEAF = "/v1/agent/connect/ca/leaf/"
ROOTS = "/v1/connect/ca/roots"
WRITERS = 32  # concurrent writes share a flush
PAUSE = 0.1  # seconds between two rounds of a client


@pytest.fixture(scope="module")
def second():
    return installed(V0_2.commit)


def cli(node, words, *, code=0, program=CURRENT):
    done = run_cli(*words.split(), environ={**program, "CONSUL_HTTP_ADDR": node.url, "CONSUL_HTTP_TOKEN": MANAGEMENT})
    assert done.returncode == code, done.stdout + done.stderr
    return done.stdout + done.stderr


def read(node, path):
    return node.get(path, token=MANAGEMENT).json()


def write(node, path, body=None):
    reply = node.put(path, body, token=MANAGEMENT)
    assert reply.status == 200, reply.text
    return reply


def level(node):
    return read(node, "/v1/operator/upgrade")["Level"]


def lead(cluster, node):
    write(node, f"/v1/operator/raft/transfer-leader?id={node.name}")
    assert cluster.leader() is node


def start(cluster, node, program):
    """Start a server, and wait until it is linked with all others."""
    node.release = program
    cluster.start(node)
    cluster.wait_ready(node)
    linked(cluster)


def linked(cluster):
    def statuses():
        return {each["Status"] for node in cluster for each in read(node, "/v1/agent/members")}

    wait_for("all links", lambda: statuses() == {1} or None)


def last_index(node):
    return int(read(node, "/v1/agent/self")["Stats"]["raft"]["last_log_index"])


class Traffic:
    """A client at each server fetches new leaves, and the services of two workload agents connect to each other."""

    def __init__(self, cluster, services):
        self.cluster, self.services = cluster, services
        self.errors, self.leaves = list[str](), list[str]()
        self.rounds = dict.fromkeys(["handshake", *(node.name for node in cluster)], 0)
        self._running = {name: threading.Lock() for name in self.rounds}
        self._numbers, self._ended = itertools.count(), threading.Event()
        self._threads = [threading.Thread(target=self._repeat, args=[name]) for name in self.rounds]

    def __enter__(self):
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_):
        self._ended.set()
        for thread in self._threads:
            thread.join()

    def _repeat(self, name):
        while not self._ended.wait(PAUSE):
            with self._running[name]:
                try:
                    if name == "handshake":
                        shake(*self.proxies())
                    else:
                        self.leaves.append(read(self.cluster.node(name), f"{LEAF}s{next(self._numbers)}")["CertPEM"])
                except Exception as exc:  # noqa: BLE001 - the test reports it
                    self.errors.append(f"{name}: {exc!r}")
                self.rounds[name] += 1

    def proxies(self):
        """Return the files of both services, each from one version."""
        versions = [(each / "cert.pem").resolve().parent for each in self.services]
        return [
            Proxy(*((each / name).read_text() for name in ("cert.pem", "key.pem", "roots.pem"))) for each in versions
        ]

    def flows(self):
        """Wait for further rounds of every client; none may have failed."""
        goals = {name: count + 3 for name, count in self.rounds.items()}
        wait_for("traffic", lambda: all(self.rounds[name] >= goal for name, goal in goals.items()) or None)
        assert self.errors == []

    @contextmanager
    def replacing(self, node, program):
        """Stop a server and its client; start both again at the end."""
        with self._running[node.name]:
            assert self.cluster.stop(node) == 0
            yield
            start(self.cluster, node, program)
        self.flows()

    def replace(self, node, program):
        with self.replacing(node, program):
            pass


def joined_agent(cluster, directory, program, **names):
    directory.mkdir()
    token = write(cluster.nodes[0], "/v1/acl/join-token", {"Services": [directory.name], **names}).json()["JoinToken"]
    (directory / "token").write_text(token)
    servers = ", ".join(f'"{node.url}"' for node in cluster)
    (directory / "workload.hcl").write_text(
        f'servers = [{servers}]\njoin {{ token_file = "{directory}/token" key_file = "{directory}/host.key" }}\n'
        f'workload "{directory.name}" {{ directory = "{directory}/files" }}\n'
    )
    return WorkloadAgent(directory, f"-config-file={directory}/workload.hcl", environ=program)


def write_tokens(node, count):
    with closing(HTTPConnection(node.address, node.http_port, timeout=HANG_LIMIT)) as connection:
        for _ in range(count):
            connection.request("PUT", "/v1/acl/token", b"{}", {"X-Consul-Token": MANAGEMENT})
            answer = connection.getresponse()
            text = answer.read()
            assert answer.status == 200, text


def pass_snapshot(cluster):
    """Fill the log until every running server has written the next regular snapshot."""
    leader = cluster.leader()
    goal = (last_index(leader) // SNAPSHOT_EVERY + 1) * SNAPSHOT_EVERY
    with ThreadPoolExecutor(WRITERS) as pool:
        list(pool.map(write_tokens, [leader] * WRITERS, [(goal - last_index(leader)) // WRITERS + 1] * WRITERS))
    for node in cluster.answering:
        cluster.wait_for_log(f"index={goal}", node)


def send_snapshot(traffic, node, program):
    """Keep a server away until the leader has shortened its log, so that only a snapshot can bring it up to date."""
    with traffic.replacing(node, program):
        pass_snapshot(traffic.cluster)
        file, written = node.data_dir / "snapshot", node.log.count("wrote a snapshot")
        before = file.exists() and file.read_bytes()
    assert file.read_bytes() != before
    assert node.log.count("wrote a snapshot") == written


def replace_root(node, services):
    """Replace the only root as after a theft, and wait until each service has the new one and a leaf of it."""
    stolen = read(node, ROOTS)["ActiveRootID"]
    for action in ("distrust", "withdraw"):
        write(node, f"/v1/connect/ca/{action}?root={stolen}")
    (root,) = (each["RootCert"] for each in read(node, ROOTS)["Roots"])

    def has_moved(files):
        return (files / "roots.pem").read_text() == root and verifies((files / "cert.pem").read_text(), {root})

    wait_for("the new root at all agents", lambda: all(map(has_moved, services)) or None)


def in_one_wording(text):
    """Return a message with its advice as in FINISH. A leader of 0.5.0 or older writes the long spelling, in backticks."""
    return with_short_names(text).replace("run `caserver upgrade finish`", FINISH)
