"""Kills leaders during rotations to, from and between CAs in Vault, then looks for leftovers there.

``tests/fault/vault_kill_test.py`` runs it for a few kills, ``scripts/vault-kills`` for many.
"""

from __future__ import annotations

import http.client
import random
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from tests.testkit.judges.invariants import Witness, check_invariants
from tests.testkit.processes.cluster import CONFIGURATION, Cluster, Node, wait_for
from tests.testkit.programs.openbao import Server, unique

DELAY_MAX = 0.6  # seconds from the request to the kill; such a rotation takes about 300 ms
CLEAN_POLL = 1.0  # seconds; each probe lists the keys of all engines


def configurations(server: Server) -> list[dict[str, Any]]:
    """Return the configurations to rotate between."""
    first, second, signers, others = (unique(name) for name in ("root", "root", "intermediate", "intermediate"))
    access = {"Address": server.address, "Token": server.token}

    def vault(root: str, intermediate: str) -> dict[str, Any]:
        return {"Provider": "vault", "Config": {**access, "RootPKIPath": root, "IntermediatePKIPath": intermediate}}

    return [
        vault(first, signers),
        vault(second, signers),
        {"Provider": "consul", "Config": {"PrivateKeyBits": 384}},
        vault(second, others),
        vault(first, others),
    ]


def kill_leaders(
    cluster: Cluster, server: Server, *, kills: int, seed: int, tell: Callable[[str], None] = lambda _: None
) -> None:
    """Kill the leader ``kills`` times during a rotation. Finally wait until only the active issuer is left in Vault."""
    chance, witness, wanted = random.Random(seed), Witness(), configurations(server)
    for number in range(kills):
        body, delay = wanted[number % len(wanted)], chance.uniform(0.0, DELAY_MAX)
        leader, through = cluster.leader(), cluster.followers()[0]
        witness.roots(through)
        witness.leaf(through, f"before-{number}")
        with ThreadPoolExecutor(1) as background:
            change = background.submit(through.put, CONFIGURATION, body)
            time.sleep(delay)
            cluster.kill(leader)
            witness.leaf(through, f"during-{number}")
        cluster.restart(leader)
        cluster.wait_ready()
        repeat_change(through, body)
        witness.leaf(through, f"after-{number}")
        check_invariants(cluster, witness)
        status = change.result().status
        tell(f"kill {number + 1} of {kills} after {delay * 1000:.0f} ms: status {status} for the change")
    wait_for("the cleanup in Vault", lambda: is_clean(cluster, server) or None, poll=CLEAN_POLL)


def repeat_change(node: Node, body: dict[str, Any]) -> None:
    """Repeat a change until it succeeds. It has no effect if the configuration is in force already."""

    def done() -> bool | None:
        reply = node.put(CONFIGURATION, body)
        if reply.status == http.client.OK:
            return True
        assert reply.status in (http.client.SERVICE_UNAVAILABLE, http.client.BAD_GATEWAY), reply.text
        return None

    wait_for("the change to succeed", done)


def is_clean(cluster: Cluster, server: Server) -> bool:
    """Return whether Vault holds no intermediate key of the cluster except the active one."""
    roots = cluster.leader().get("/v1/connect/ca/roots").json()
    domain = roots["TrustDomain"].partition(".")[0]
    active = next(root for root in roots["Roots"] if root["Active"])
    left = [
        facts["key_name"]
        for path in server.mounts()
        if path.startswith("intermediate")
        for facts in server.keys_of(path).values()
        if domain in facts["key_name"]
    ]
    return len(left) == (1 if active["Name"].startswith("Vault") else 0)
