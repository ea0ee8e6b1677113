"""An authority that has yet to create its first root."""

from __future__ import annotations

from caserver.server.ca_settings.configuration import CAConfiguration
from tests.testkit.builders.formats import parse_initial
from tests.testkit.doubles.external import FakeVault
from tests.testkit.doubles.fakes import FakeLog, ManualClock
from tests.testkit.rigs.nodes import CLUSTER_ID, Node, build_node

SEED = {
    "address": "https://vault:8200",
    "token": "bad",
    "root_pki_path": "root-a",
    "intermediate_pki_path": "inter-a",
    "csr_max_per_second": 0,
    "cluster_id": CLUSTER_ID,
}
WANTED = {
    "Address": "https://vault:8200",
    "Token": "s.good",
    "RootPKIPath": "root-a",
    "IntermediatePKIPath": "inter-a",
    "CSRMaxPerSecond": 0,
}


def seed(**changes: object) -> CAConfiguration:
    return parse_initial("vault", {**SEED, **changes})


def scene(initial: CAConfiguration | None = None) -> tuple[Node, FakeVault]:
    """A server whose file has a wrong token."""
    clock = ManualClock()
    server = FakeVault(clock)
    return build_node(FakeLog(), clock=clock, server=server, initial=initial or seed()), server
