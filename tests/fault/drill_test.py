"""A short run of ``scripts/drill``: some incidents in a row at one site, and the dashboard on what Prometheus saw."""

import os
import shutil

import pytest

from tests.testkit.manual import all_compared
from tests.testkit.programs.prometheus import PANELS, RULES
from tests.testkit.trials.drill_site import drill_site
from tests.testkit.trials.drills import SHORT, can_fill_a_disk, drill

pytestmark = pytest.mark.story

PAUSE = 0.2  # seconds between two connections of a client; the machine is busy with other tests


@pytest.mark.skipif(
    os.geteuid() != 0 or not all(map(shutil.which, ("nginx", "prometheus"))), reason="needs nginx, prometheus and root"
)
def test_no_handshake_fails_in_incidents_and_the_monitoring_shows_them(tmp_path):
    with drill_site(tmp_path, handshakes=6, pause=PAUSE, compares=True) as site:
        first = site.servers.nodes[0]
        check_token_of_prometheus(first, (tmp_path / "prometheus" / "caserver.token").read_text().strip())
        refuse_a_leaf(site)

        for name in SHORT:
            former = site.mesh.issuers()
            if name != "full-disk" or can_fill_a_disk(site):
                drill(site, name)
        site.mesh.wait_until_left(former)  # the last drill rotates: after all this, the hosts still get leaves
        site.check()

        assert all(seen["refused"] for seen in site.forgers.seen.values())
        rules = [rule for group in site.prometheus.get("rules")["groups"] for rule in group["rules"]]
        assert [rule["health"] for rule in rules] == ["ok"] * len(RULES)
        queries = [each["expr"].replace("$__rate_interval", "1m") for panel in PANELS for each in panel["targets"]]
        assert [query for query in queries if not site.prometheus.has_seen(query)] == []
        all_compared("runbooks/server-down.md")
        all_compared("runbooks/lost-majority.md")
        all_compared("runbooks/stolen-root.md#one-step-at-a-time")
        if can_fill_a_disk(site):
            all_compared("runbooks/host-problem.md")


def check_token_of_prometheus(server, token):
    for path in ("/v1/agent/connect/ca/leaf/web", "/v1/connect/ca/configuration", "/v1/snapshot", "/v1/acl/tokens"):
        assert server.get(path, token=token).status == 403
    assert server.put("/v1/agent/reload", token=token).status == 403


def refuse_a_leaf(site):
    """Give the panel of refusals something to show."""
    leader, token = site.servers.leader(), site.servers.token
    assert leader.put("/v1/connect/ca/sign", {"CSR": "none"}, token=token).status == 400
    # A rate needs two scrapes, and the first drill kills this leader with its counters.
    site.wait_for("a rate of refusals", lambda: site.prometheus.query("rate(caserver_csr_refused_total[1m])"))
