"""Replacing the cluster secret of real servers under load. A server does not start without a secret that it still needs."""

from __future__ import annotations

import base64
import hashlib
import http.client
import re
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import cast

from caserver.cli import main
from caserver.common.text.fields import ROOT_ID_SHOWN
from caserver.server.keys.keyring import Keyring
from tests.testkit.judges.invariants import Witness, check_invariants
from tests.testkit.judges.leaks import files_in, leaks
from tests.testkit.processes.cluster import Cluster, Node, keygen, wait_for
from tests.testkit.processes.secret_change import Load, list_secrets
from tests.testkit.programs import openssl
from tests.testkit.waiting import HANG_LIMIT

PAUSE_MAX = 15.0  # seconds without a signature on a busy machine; half a second is normal


def key_id(secret: str) -> str:
    return Keyring([base64.b64decode(secret)]).key_ids[0]


def sealed_mark(secret: str) -> bytes:
    """Return the first characters of every value that a secret sealed, in base64 as in commands and snapshots."""
    return base64.b64encode(bytes.fromhex(key_id(secret)))[:10]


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


def reload(node: Node, *secrets: str) -> str:
    """Give a running server a list of secrets; return its refusal, if any."""
    list_secrets(node, *secrets)
    reply = node.put("/v1/agent/reload")
    return "" if reply.status == http.client.OK else reply.text


def is_next(node: Node, step: str) -> bool | None:
    return node.get("/v1/operator/keyring").json()["NextStep"].startswith(step) or None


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
    return node.process.wait(timeout=HANG_LIMIT)


def printed(capsys, node: Node, *words: str) -> str:
    main([*words, f"-http-addr={node.url}"], {})
    return capsys.readouterr().out


def take_the_rounds(cluster: Cluster, old: str, new: str, say) -> None:
    """Change the secret by reloads, and try each round too early."""
    n1, n2, _ = cluster.nodes
    assert "this server still seals with it" in reload(n1, new)
    assert "must not be first until every server holds it" in reload(n1, new, old)
    assert [reload(node, old, new) for node in cluster] == [""] * 3
    for node in cluster:
        wait_for("the second round", partial(is_next, node, "Round 2"))
    assert re.search(f"{key_id(new)} +0 +no: it is the new key", say("operator", "keyring", "status"))
    assert re.search("WARN +secret .* unfinished.*\n.*Round 2", say("connect", "ca", "doctor"))

    assert reload(n1, new, old) == ""
    assert "still seals with it" in reload(n1, new)
    assert [reload(node, new, old) for node in cluster] == [""] * 3
    for node in cluster:
        wait_for("the third round", partial(is_next, node, "Round 3"))
    assert re.search(f"{key_id(old)} +0 +yes", say("operator", "keyring", "status"))
    for name, content in stored(cluster).items():
        assert sealed_mark(old) not in content, name

    assert [reload(node, new) for node in cluster] == [""] * 3
    wait_for("the end", lambda: n2.get("/v1/operator/keyring").json()["NextStep"] == "" or None)
    assert "unfinished" not in say("connect", "ca", "doctor")


def test_the_cluster_secret_is_replaced_by_reloads_under_load(tmp_path: Path, capsys) -> None:
    old, new = keygen(), keygen()
    with Cluster(tmp_path, secret=old).start_ready() as cluster:
        n1, n2, n3 = cluster.nodes
        say = partial(printed, capsys, n2)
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

            take_the_rounds(cluster, old, new, say)

        for node in cluster:  # the reloads have written all files again
            cluster.kill(node)
        cluster.start_ready()
        witness = Witness()
        for node in cluster:
            witness.leaf(node, f"after-{node.name}")
        root = n2.get("/v1/connect/ca/roots").json()["ActiveRootID"][:ROOT_ID_SHOWN]
        assert re.search(f"older than the secret: root .*{root}", say("operator", "keyring", "status"))
        assert not load.failed
        assert load.longest_pause < PAUSE_MAX
        assert any("stored secrets are sealed with the current key" in node.log for node in cluster)
        check_invariants(cluster, witness)
        for node in cluster:
            cluster.stop(node)
        secrets = old, new, hashlib.sha256(base64.b64decode(old)).digest(), own.key
        for node in cluster:
            assert not leaks(files_in(node.data_dir, node.log_file), *secrets)
