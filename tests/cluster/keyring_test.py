"""Replacing the cluster secret of real servers under load. A server does not start without a secret that it still needs."""

from __future__ import annotations

import base64
import hashlib
import http.client
import json
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from functools import partial
from itertools import pairwise
from pathlib import Path
from typing import cast

from caserver.internode.keyring import Keyring
from tests.testkit.judges.invariants import Witness, check_invariants
from tests.testkit.judges.leaks import files_in, leaks
from tests.testkit.processes.cluster import ENDS_WITHIN, Cluster, Node, keygen, run_cli, wait_for
from tests.testkit.programs import openssl

PAUSE_MAX = 15.0  # seconds without a signature on a busy machine; half a second is normal
BETWEEN = 0.02  # seconds between two requests of a client


def key_id(secret: str) -> str:
    return Keyring([base64.b64decode(secret)]).key_ids[0]


def sealed_mark(secret: str) -> bytes:
    """Return the first characters of every value that a secret sealed, in base64 as in commands and snapshots."""
    return base64.b64encode(bytes.fromhex(key_id(secret)))[:10]


def list_secrets(node: Node, *secrets: str) -> None:
    config = json.loads(node.config_file.read_text())
    node.config_file.write_text(json.dumps({**config, "cluster_secret": list(secrets)}))


@dataclass
class Load:
    """Clients that fetch leaves of new services from the servers that should be up."""

    cluster: Cluster
    away: set[str] = field(default_factory=set)
    done: list[float] = field(default_factory=list)  # instants of successes
    failed: list[str] = field(default_factory=list)
    slowest: float = 0.0
    stopping: threading.Event = field(default_factory=threading.Event)

    def run(self, client: int) -> None:
        number = 0
        while not self.stopping.wait(BETWEEN):
            number += 1
            node = next(
                each for each in self.cluster.nodes[number % 3 :] + self.cluster.nodes if each.name not in self.away
            )
            began = time.monotonic()
            try:
                reply = node.get(f"/v1/agent/connect/ca/leaf/load-{client}-{number}")
            except OSError as exc:
                if node.name not in self.away:
                    self.failed.append(f"{node.name}: {exc!r}")
                continue
            if reply.status == http.client.OK:
                self.done.append(time.monotonic())
                self.slowest = max(self.slowest, time.monotonic() - began)
            elif node.name not in self.away:
                self.failed.append(f"{node.name}: {reply.status} {reply.text}")

    @property
    def longest_pause(self) -> float:
        instants = sorted(self.done)
        return max(after - before for before, after in pairwise(instants))


@contextmanager
def loaded(cluster: Cluster) -> Iterator[Load]:
    load = Load(cluster)
    clients = [threading.Thread(target=load.run, args=(number,)) for number in range(2)]
    for client in clients:
        client.start()
    try:
        yield load
    finally:
        load.stopping.set()
        for client in clients:
            client.join()


def roll(cluster: Cluster, load: Load, *secrets: str) -> None:
    """Restart all servers with a new list of secrets, one at a time."""
    for node in cluster:
        list_secrets(node, *secrets)
        load.away.add(node.name)
        assert cluster.stop(node) == 0
        cluster.restart(node)
        cluster.wait_ready(node)
        wait_for(f"{node.name} to vote", partial(_is_healthy, node))
        load.away.discard(node.name)


def _is_healthy(node: Node) -> bool | None:
    ready = node.try_get("/v1/status/ready")
    if ready is None or ready.status != http.client.OK:
        return None
    return True if ready.json()["Degraded"] == [] else None


def removable(node: Node, key: str) -> bool | None:
    """Return True once a server says that the key can be removed, None until then."""
    reply = node.try_get("/v1/operator/keyring", timeout=10)
    if reply is None or reply.status != http.client.OK:
        return None
    return next((True for each in reply.json()["Keys"] if each["ID"] == key and each["Removable"]), None)


def stored(cluster: Cluster) -> dict[str, bytes]:
    """Read all data directories, by server and file."""
    found = {}
    for node in cluster:
        for file in node.data_dir.rglob("*"):
            with suppress(FileNotFoundError):  # renamed since it was listed
                found[f"{node.name}/{file.name}"] = file.read_bytes()
    return found


def start_and_end(cluster: Cluster, node: Node) -> int:
    """Start a server that cannot run, and return its exit code."""
    cluster.start(node)
    assert node.process is not None
    return node.process.wait(timeout=ENDS_WITHIN)


def test_the_cluster_secret_is_replaced_under_load(tmp_path: Path) -> None:
    old, new = keygen(), keygen()
    with Cluster(tmp_path, secret=old).start_ready() as cluster:
        n1, n2, n3 = cluster.nodes
        own = openssl.make_root(tmp_path / "own", n1.get("/v1/connect/ca/roots").json()["TrustDomain"])
        body = own.configuration()
        body["Config"] = {**cast("dict[str, object]", body["Config"]), "CSRMaxPerSecond": 0}
        assert n1.put("/v1/connect/ca/configuration", body).status == http.client.OK
        for name, content in stored(cluster).items():
            assert (sealed_mark(old) in content) == name.endswith("raft.log"), (
                "only the logs contain values sealed with the old secret"
            )

        with loaded(cluster) as load:
            # Too early: all secrets are sealed with the old one.
            list_secrets(n3, new)
            load.away.add(n3.name)
            assert cluster.stop(n3) == 0
            assert start_and_end(cluster, n3) == 1
            refusal = next(line for line in n3.log.splitlines() if "cannot run" in line)
            assert f"written with cluster_secret key {key_id(old)}" in refusal
            assert "list the former secret behind the new one" in refusal
            # One round was skipped: the other servers do not know the new secret.
            list_secrets(n3, new, old)
            cluster.start(n3)
            for node in (n1, n3):
                cluster.wait_for_log("another cluster_secret", node)
            cluster.kill(n3)
            list_secrets(n3, old, new)
            cluster.restart(n3)
            cluster.wait_ready(n3)
            load.away.discard(n3.name)

            roll(cluster, load, old, new)
            assert not removable(n1, key_id(old))
            roll(cluster, load, new, old)
            for node in cluster:
                wait_for(f"{node.name} to let the old key be removed", partial(removable, node, key_id(old)))
            shown = run_cli("operator", "keyring", "status", f"-http-addr={n2.url}")
            for name, content in stored(cluster).items():
                assert sealed_mark(old) not in content, name
            roll(cluster, load, new)
            witness = Witness()
            for node in cluster:
                witness.leaf(node, f"after-{node.name}")

        assert shown.returncode == 0, shown.stderr
        lines = [line.split() for line in shown.stdout.splitlines()]
        assert [line[-1] for line in lines if line[:1] == [key_id(old)]] == ["yes"]
        assert not load.failed
        assert load.longest_pause < PAUSE_MAX
        assert any("stored secrets are sealed with the current key" in node.log for node in cluster)
        check_invariants(cluster, witness)
        for node in cluster:
            cluster.stop(node)
        secrets = old, new, hashlib.sha256(base64.b64decode(old)).digest(), own.key
        for node in cluster:
            assert not leaks(files_in(node.data_dir, node.log_file), *secrets)
