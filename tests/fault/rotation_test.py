"""A leader that is killed during a rotation leaves the old CA or the new one, never a mix."""

from __future__ import annotations

import http.client
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from tests.testkit.judges.invariants import Witness, check_invariants
from tests.testkit.processes.cluster import CONFIGURATION, Cluster, Node, Reply, wait_for

DELAYS = (0.0, 0.01, 0.02, 0.04, 0.08)  # seconds from the request to the kill; a rotation takes about 50 ms
SIZES = (384, 521)  # bits of the root key; each change rotates


def test_a_rotation_happens_completely_or_not_at_all_when_the_leader_is_killed(tmp_path: Path) -> None:
    with Cluster(tmp_path).start_ready() as cluster:
        witness = Witness()
        for number, delay in enumerate(DELAYS):
            bits = SIZES[number % 2]
            leader, through = cluster.leader(), cluster.followers()[0]
            witness.roots(through)
            witness.leaf(through, f"before-{number}")
            with ThreadPoolExecutor(1) as background:
                change = background.submit(through.configure, PrivateKeyType="ec", PrivateKeyBits=bits)
                time.sleep(delay)
                cluster.kill(leader)
                witness.leaf(through, f"during-{number}")

            cluster.restart(leader)
            cluster.wait_ready()
            check_outcome(through, change.result(), bits)
            check_invariants(cluster, witness)


def check_outcome(node: Node, reply: Reply, bits: int) -> None:
    """Check that an acknowledged change took effect. After an unknown outcome it may have."""

    def found() -> int | None:
        """Return the key size of the active root if the configuration names the same."""
        roots = node.get("/v1/connect/ca/roots?consistent").json()
        active = next(root["PrivateKeyBits"] for root in roots["Roots"] if root["Active"])
        configured = node.get(f"{CONFIGURATION}?consistent").json()["Config"].get("PrivateKeyBits", 256)
        return int(active) if active == configured else None

    # The next leader may finish the change between the two answers.
    in_force = wait_for("a root that fits the configuration", found)
    if reply.status == http.client.OK:
        assert in_force == bits
    else:
        assert reply.status == http.client.SERVICE_UNAVAILABLE, reply.text
