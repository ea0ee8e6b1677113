"""Simulated clusters with ACLs."""

from __future__ import annotations

from dataclasses import replace

import pytest

from caserver.common.text.fields import Secret
from caserver.server.config.acl_settings import ACLSettings
from tests.sim.node import Parts
from tests.sim.world import simulate
from tests.testkit.seeds import seeded

MASTER = Secret("6c1fa2f8-7f7c-4b3b-9b0c-1d8f8d4e2a57")
GUARDED = Parts(acl=ACLSettings(enabled=True, default_allow=False, initial_management=MASTER))
WITHOUT_TOKEN = Parts(acl=ACLSettings(enabled=True, default_allow=False))


def test_clients_without_a_token_get_nothing_during_faults():
    report = simulate(1, steps=40, nodes=3, parts=WITHOUT_TOKEN)

    assert report.counts.get("leaves received", 0) == 0
    assert report.violation is not None
    assert report.violation.startswith("n1 does not serve after the faults: Permission denied")


@pytest.mark.parametrize("seed", [5, 13])
def test_the_acl_mode_of_one_server_protects_the_cluster(seed: int):
    report = simulate(seeded(seed), steps=60, nodes=3, parts=replace(GUARDED, without_acl=frozenset({"n1", "n3"})))

    assert report.violation is None, report.verdict
    assert report.counts["leaves received by token"] > 0


def test_clients_without_a_token_get_nothing_once_one_server_enables_acls():
    report = simulate(1, steps=40, nodes=3, parts=replace(WITHOUT_TOKEN, without_acl=frozenset({"n1", "n2"})))

    assert report.violation is not None
    assert report.violation.startswith("n1 does not serve after the faults: Permission denied")
