"""Send a few hundred requests generated from the OpenAPI document. ``scripts/fuzz`` sends more."""

from __future__ import annotations

from pathlib import Path

import pytest

from caserver.server.api.routes.table import ROUTES
from tests.testkit.processes.cluster import Cluster
from tests.testkit.seeds import seeded
from tests.testkit.traffic.fuzz import fuzz

pytestmark = [pytest.mark.story, pytest.mark.slow]

EXAMPLES = 15


def test_answers_match_the_openapi_document(tmp_path: Path) -> None:
    with Cluster(tmp_path, ("n1",), dev=True).start_ready() as cluster:
        summary = fuzz(cluster.nodes[0].url, examples=EXAMPLES, number=seeded(0))

    assert not summary.faults, "\n".join([*summary.faults[:20], summary.table()])
    assert {(method, path.partition("{")[0]) for method, path, _ in summary.answers} == {
        (route.method, route.path) for route in ROUTES
    }
