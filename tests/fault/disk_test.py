"""Disks that fill up, fail, or lose data: a server stops and names the remedy, or continues without a loss."""

from __future__ import annotations

import json
import socket
import subprocess
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from caserver.cli import main
from tests.testkit.judges.invariants import Witness, check_invariants
from tests.testkit.processes.bad_disk import control_disks, control_file, fill
from tests.testkit.processes.cluster import CONFIGURATION, HELD_FOR, LOOPBACK, Cluster, Node, wait_for
from tests.testkit.waiting import HANG_LIMIT

SECRET = "MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY="
DISK_BYTES = 1 << 20


def change(node: Node, hours: int) -> int:
    """Change the configuration and return the HTTP status; 0 without an answer."""
    try:
        return node.configure(LeafCertTTL=f"{hours}h").status
    except OSError:
        return 0


def ttl(node: Node) -> str:
    shown: str = node.get(f"{CONFIGURATION}?consistent").json()["Config"]["LeafCertTTL"]
    return shown


def ended(node: Node, *, within: float = HANG_LIMIT) -> str:
    """Wait until the server has stopped by itself, and return its last log line."""
    wait_for(f"{node.name} to end", lambda: None if node.running else True, within=within)
    assert node.process is not None
    assert node.process.returncode == 1, node.log
    assert "Traceback" not in node.log
    return node.log.splitlines()[-1]


def refused(cluster: Cluster, node: Node) -> str:
    """Start a server that refuses to run, and return its last log line."""
    cluster.start(node)
    return ended(node)


@pytest.fixture(scope="module")
def alone(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """A single killed server with a changed configuration and a snapshot. Each test restores the files that it changes."""
    with Cluster(tmp_path_factory.mktemp("alone"), ("n1",)).start_ready() as cluster:
        (node,) = cluster
        assert change(node, 48) == 200
        cluster.kill(node)
        file = str(node.directory / "n1.export")
        assert main(["operator", "recover", "export", f"-data-dir={node.data_dir}", f"-out={file}"], {}) == 0
        assert main(["operator", "recover", "import", f"-config-file={node.config_file}", file], {}) == 0
        cluster.start_ready()
        cluster.kill(node)
        yield cluster


@contextmanager
def damaged(node: Node, name: str, damage: Callable[[bytes], bytes | None]) -> Iterator[None]:
    """Damage a file of the data directory, and restore it at the end."""
    file = node.data_dir / name
    intact = file.read_bytes()
    content = damage(intact)
    if content is None:
        file.unlink()
    else:
        file.write_bytes(content)
    try:
        yield
    finally:
        file.write_bytes(intact)


def flipped(content: bytes) -> bytes:
    middle = len(content.rstrip(b"\0")) // 2
    return content[:middle] + bytes([content[middle] ^ 0x40]) + content[middle + 1 :]


def test_an_unfinished_write_is_removed_and_acknowledged_changes_stay(alone: Cluster) -> None:
    (node,) = alone
    with (node.data_dir / "raft.log").open("ab") as file:
        file.write(b"\x40\x00\x00\x00half of a record")
    alone.start(node)
    alone.wait_ready()

    assert ttl(node) == "48h"
    assert "cut an unfinished write off the journal" in node.log
    alone.kill(node)


@pytest.mark.parametrize(
    ("name", "damage", "words"),
    [
        ("raft.log", flipped, "in a part that was already durable"),
        ("raft.log", lambda _: b"", "raft.log is empty, cut short"),
        ("raft.log", lambda _: None, "raft.log is gone"),
        ("snapshot", flipped, "the snapshot is damaged"),
        ("snapshot", lambda _: None, "there is no snapshot"),
        ("node.json", lambda _: b"{", "node.json cannot be read"),
        ("node.json", lambda _: None, "no node.json"),
        ("cluster_secret", lambda _: None, "restore it from a backup"),
        ("cluster_secret", lambda _: SECRET.encode(), "list the former secret"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_a_damaged_directory_is_refused_with_the_remedy(
    alone: Cluster, name: str, damage: Callable[[bytes], bytes | None], words: str
) -> None:
    (node,) = alone
    with damaged(node, name, damage):
        said = refused(alone, node)

    assert words in said
    assert any(remedy in said for remedy in ("-rejoin", "backup", "list the former secret"))


def test_a_data_directory_that_is_writable_for_all_users_is_refused(alone: Cluster) -> None:
    (node,) = alone
    assert node.data_dir.stat().st_mode & 0o777 == 0o700
    node.data_dir.chmod(0o777)
    said = refused(alone, node)
    node.data_dir.chmod(0o700)

    assert "use one of its own, made with mode 0700" in said


def test_a_second_process_on_the_same_directory_is_refused(alone: Cluster, tmp_path: Path) -> None:
    (node,) = alone
    alone.start(node)
    alone.wait_ready()
    with Cluster(tmp_path, ("n1",)) as other:
        (second,) = other
        config: dict[str, Any] = json.loads(second.config_file.read_text())
        second.config_file.write_text(json.dumps({**config, "data_dir": str(node.data_dir)}))
        said = refused(other, second)

    assert "n1 already runs: another caserver process uses the data directory" in said
    assert ttl(node) == "48h"
    alone.kill(node)


def test_a_port_in_use_is_named_with_the_remedy(alone: Cluster) -> None:
    (node,) = alone
    with socket.create_server((LOOPBACK, node.http_port)):
        said = refused(alone, node)

    assert f"{node.http_port}" in said
    assert "stop the process that has the port, or choose another one with -http-port or ports.http" in said


@contextmanager
def small_disks(cluster: Cluster) -> Iterator[None]:
    """Give each node a disk of one megabyte."""
    mounted: list[Path] = []
    try:
        for node in cluster:
            node.data_dir.mkdir(mode=0o700)
            options = f"size={DISK_BYTES},mode=0700"
            done = subprocess.run(
                ["mount", "-t", "tmpfs", "-o", options, "caserver-test", str(node.data_dir)],
                capture_output=True,
                text=True,
                check=False,
            )
            if done.returncode != 0:
                pytest.skip(f"no small disk can be mounted: {done.stderr.strip()}")
            mounted.append(node.data_dir)
        yield
    finally:
        cluster.close()
        for directory in mounted:
            subprocess.run(["umount", str(directory)], check=True)


def changes_until_the_leader_stops(cluster: Cluster, leader: Node, witness: Witness) -> list[int]:
    """Change the configuration through another server; return the acknowledged values in order."""
    client = next(node for node in cluster if node is not leader)
    acknowledged = []
    for hours in range(50, 400):
        if change(client, hours) == 200:
            acknowledged.append(hours)
        if not leader.running:
            break
    assert not leader.running
    witness.saw_configuration(client.get(f"{CONFIGURATION}?consistent").json()["ModifyIndex"])
    return acknowledged


def last_acknowledged(cluster: Cluster, before: list[int]) -> None:
    """Check that every server has the last acknowledged change, or a later one of unknown outcome."""
    for node in cluster:
        assert int(ttl(node).removesuffix("h")) >= max(before, default=48)


def test_a_full_disk_stops_the_leader_and_loses_nothing(tmp_path: Path) -> None:
    cluster, witness = Cluster(tmp_path, secret=SECRET), Witness()
    with cluster, small_disks(cluster):
        cluster.start_ready()
        leader = cluster.leader()
        assert change(leader, 48) == 200
        ballast = fill(leader.data_dir)
        acknowledged = changes_until_the_leader_stops(cluster, leader, witness)
        said = ended(leader)
        witness.leaf(cluster.leader(), "meanwhile")

        assert "No space left on device" in said
        assert "make room on the disk of data_dir" in said
        still_full = refused(cluster, leader)
        assert "No space left on device" in still_full
        assert "make room" in still_full
        ballast.unlink()
        cluster.start(leader)
        cluster.wait_ready()
        last_acknowledged(cluster, acknowledged)
        check_invariants(cluster, witness)


def test_a_failing_flush_stops_the_leader_and_loses_nothing(tmp_path: Path) -> None:
    cluster, witness = Cluster(tmp_path, secret=SECRET), Witness()
    control_disks(cluster)
    with cluster.start_ready(), ThreadPoolExecutor(1) as background:
        leader = cluster.leader()
        assert change(leader, 48) == 200
        control_file(leader).write_text("fail")
        background.submit(change, leader, 49)
        said = ended(leader, within=HELD_FOR * 0.7)  # it does not wait for the request in progress
        acknowledged = changes_until_the_leader_stops(cluster, leader, witness)
        witness.leaf(cluster.leader(), "meanwhile")

        assert "Input/output error" in said
        assert "replace the disk of data_dir" in said
        control_file(leader).unlink()
        cluster.start(leader)
        cluster.wait_ready()
        last_acknowledged(cluster, acknowledged)
        check_invariants(cluster, witness)
