"""Compares the answers to the clients of ``torture_load`` with the cluster, then with the stored state of every server."""

from __future__ import annotations

import json
import time
from collections.abc import Iterator, Mapping, Sequence

from caserver.server.keys.keyring import Keyring, decode_secret
from caserver.server.keys.raft_keys import StorageKeys
from caserver.server.raft.storage.disk import PosixDisk
from caserver.server.raft.storage.recovery import Export, choose, export
from caserver.server.state.machine.ledger import leaves as recorded_leaves
from caserver.server.state.machine.state_machine import CAStateMachine
from tests.testkit.judges.history import Kind, Operation, check
from tests.testkit.judges.invariants import check_invariants, serial_of, verifies
from tests.testkit.processes.cluster import CONFIGURATION, Cluster, Node
from tests.testkit.trials.torture_load import FIRST_TTL, TortureLoad


def judge(cluster: Cluster, load: TortureLoad) -> list[str]:
    """Stop clients and servers, and return the violated invariants."""
    load.end()
    records = load.records
    violations = list(records.violations)
    try:
        cluster.wait_ready()
        records.history += [_final_read(node) for node in cluster]
        check_invariants(cluster, load.witness)
    except (AssertionError, OSError) as exc:
        return [*violations, f"the cluster does not serve at the end: {exc}"]
    for reads, history in (
        ("consistent", records.history),
        ("default", [*records.history, *records.default_reads]),
    ):
        verdict = check(history, initial=f"{FIRST_TTL}s")
        if not verdict.linearizable:
            violations.append(f"the history with {reads} reads is not linearizable: {verdict.reason}")
    roots = {root["RootCert"] for root in cluster.nodes[0].get("/v1/connect/ca/roots?stale").json()["Roots"]}
    if invalid := sum(not verifies(leaf["CertPEM"], roots) for leaf in records.leaves):
        violations.append(f"{invalid} certificates do not verify under the served roots")
    codes = {node.name: cluster.stop(node) for node in cluster if node.running}
    violations += [f"{name} ended with {code} on SIGTERM" for name, code in codes.items() if code]
    return [*violations, *_judge_stored(cluster, records.leaves)]


def _final_read(node: Node) -> Operation:
    """Read the configuration consistently at the end."""
    invoked = time.monotonic()
    value = node.get(f"{CONFIGURATION}?consistent").json()["Config"]["LeafCertTTL"]
    return Operation(Kind.READ, invoked, time.monotonic(), value=value, client=f"{node.name} at the end")


def _judge_stored(cluster: Cluster, leaves: Sequence[Mapping[str, object]]) -> Iterator[str]:
    """Check that every server has stored the list of servers and every received certificate."""
    exports: list[Export] = []
    received = {(serial_of(leaf), leaf["Service"], leaf["CreateIndex"]) for leaf in leaves}
    if len({serial for serial, _, _ in received}) < len(leaves):
        yield "a serial number was issued twice"
    keyring = Keyring([decode_secret(json.loads(cluster.nodes[0].config_file.read_text())["cluster_secret"])])
    for node in cluster:
        machine, disk = CAStateMachine(), PosixDisk(node.data_dir)
        try:
            exports.append(export(disk, machine, StorageKeys(keyring)))
        finally:
            disk.close()
        if (stored := sorted(exports[-1].members)) != sorted(each.name for each in cluster):
            yield f"{node.name} has stored the servers {stored}"
        booked = {(leaf.serial, leaf.service, leaf.batch.index) for leaf in recorded_leaves(machine.state.ledger)}
        if missing := received - booked:
            yield f"{len(missing)} of {len(received)} certificates are not in the ledger of {node.name}, e.g. {min(missing)}"
    choose(exports, survivor=False)  # raises if equal logs contain different states
