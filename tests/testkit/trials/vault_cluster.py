"""Changes of the CA through Vault's standbys, and failovers of Vault.

``tests/fault/vault_cluster_test.py`` runs each trial once, ``scripts/vault-cluster`` many times.
"""

from __future__ import annotations

import http.client
import time
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor

from caserver.server.providers.vault.factory import POOL_SIZE
from tests.testkit.processes.cluster import Node, wait_for
from tests.testkit.programs.openbao import Server, unique
from tests.testkit.programs.vault_cluster import VaultCluster, wait_serving

SIGNS_WITHIN = 10.0  # seconds after Vault serves again
LOSSES: Mapping[str, Callable[[Server], None]] = {"sealed": Server.seal, "killed": Server.stop, "frozen": Server.pause}
_RENEWALS = 4  # after each move


def move(node: Node, entry: Server) -> None:
    """Rotate to a root in two new engines at this address."""
    paths = {"RootPKIPath": unique("root"), "IntermediatePKIPath": unique("intermediate")}
    node.configure("vault", Address=entry.address, Token=entry.token, CSRMaxPerSecond=0, **paths).json()


def failed_leaves(node: Node, count: int = POOL_SIZE) -> list[str]:
    """Request new leaves at the same time, by default one for each connection to Vault; return the errors."""
    paths = [f"/v1/agent/connect/ca/leaf/{unique('web')}" for _ in range(count)]
    with ThreadPoolExecutor(count) as callers:
        return [reply.text for reply in callers.map(node.get, paths) if reply.status != http.client.OK]


def move_and_renew(node: Node, entry: Server, *, changes: int) -> None:
    """Each change must succeed at its first attempt, and so must the leaf that follows it."""
    for number in range(changes):
        if number % (_RENEWALS + 1) == 0:
            move(node, entry)
        else:
            node.put("/v1/connect/ca/renew-intermediate").json()
        errors = failed_leaves(node, 1)
        assert not errors, errors


def fail_over(node: Node, vault: VaultCluster, entry: Server, loss: str) -> float:
    """Lose the active server; return the seconds from Vault's first answer at ``entry`` until all leaves succeed."""
    wait_serving(entry)
    move(node, entry)
    errors = failed_leaves(node)
    assert not errors, errors
    try:
        LOSSES[loss](vault.active())
        failed_leaves(node)  # these connect while the balancer still knows only the lost server
        wait_serving(entry)
        serves = time.monotonic()
        wait_for("leaves after the failover", lambda: not failed_leaves(node) or None, within=SIGNS_WITHIN)
        seconds = time.monotonic() - serves
        errors = failed_leaves(node, 3 * POOL_SIZE)
        assert not errors, f"leaves fail again: {errors}"
        return seconds
    finally:
        vault.repair()
