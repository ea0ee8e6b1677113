"""The real scheduler spreads the pods of the chart and of ``deploy/kubernetes`` over zones and nodes."""

from __future__ import annotations

import itertools
from collections import Counter
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.testkit.processes.cluster import ROOT, wait_for
from tests.testkit.programs.control_plane import NEEDS_CONTROL_PLANE, component, control_plane
from tests.testkit.programs.helm import render
from tests.testkit.programs.kubernetes import APIServer

pytestmark = NEEDS_CONTROL_PLANE

ZONE = "topology.kubernetes.io/zone"
THREE_ZONES = "aaabbbccc"
PROCESSORS, GIBIBYTES = 16, 64  # of each node
_numbers = itertools.count()


def workload(source: str, kind: str) -> dict[str, Any]:
    """Return the specification of the StatefulSet or the Deployment."""
    files = {
        "kustomize": ("deploy/kubernetes/servers.yaml", "deploy/kubernetes/signer/signer.yaml"),
        "0.5.0": ("tests/releases/badd11bf/chart/everything.yaml",),
    }
    if source == "chart":
        objects = list(render({"signer": {"secrets": {"shop/web-tls": {"service": "web"}}}}).values())
    else:
        objects = [each for file in files[source] for each in yaml.safe_load_all(Path(ROOT, file).read_text()) if each]
    (spec,) = (each["spec"] for each in objects if each["kind"] == kind)
    if source == "0.5.0":  # back to the defaults of that chart
        for member in ("affinity", "nodeSelector", "priorityClassName"):
            del spec["template"]["spec"][member]
        spec["template"]["spec"]["containers"][0]["resources"] = {"requests": {"cpu": "500m", "memory": "512Mi"}}
    return spec


class Pool:
    """Nodes that only this test uses. Each letter of ``zones`` is a node in that zone, and ``-`` is one without a zone."""

    def __init__(self, api: APIServer, zones: str, loads: Sequence[float] = ()) -> None:
        self.api, self.name = api, f"pool-{next(_numbers)}"
        self.zones = {f"{self.name}-{number}": zone for number, zone in enumerate(zones)}
        self.pods = f"/api/v1/namespaces/{self.name}/pods"
        api.call("POST", "/api/v1/namespaces", {"metadata": {"name": self.name}})
        for account in ("default", "caserver-signer"):
            api.account(self.name, account)
        for (node, zone), load in itertools.zip_longest(self.zones.items(), loads):
            labels = {"pool": self.name, "kubernetes.io/hostname": node} | ({} if zone == "-" else {ZONE: zone})
            room = {"cpu": str(PROCESSORS), "memory": f"{GIBIBYTES}Gi", "pods": "110"}
            api.call(
                "POST", "/api/v1/nodes", {"metadata": {"name": node, "labels": labels}, "status": {"capacity": room}}
            )
            api.call("PATCH", f"/api/v1/nodes/{node}", {"spec": {"taints": None}})  # it begins as not ready
            if load:
                requests = {"cpu": f"{load * PROCESSORS:.1f}", "memory": f"{load * GIBIBYTES:.0f}Gi"}
                container = {"name": "load", "image": "none", "resources": {"requests": requests}}
                api.call(
                    "POST",
                    self.pods,
                    {"metadata": {"name": node}, "spec": {"nodeName": node, "containers": [container]}},
                )
        # The scheduler knows all nodes once it has used the last one.
        self.place(
            {"metadata": {"labels": {"app": "first"}}, "spec": {"containers": [{"name": "first", "image": "none"}]}},
            1,
            node,
        )

    def place(self, template: dict[str, Any], replicas: int, node: str = "") -> list[str]:
        """Schedule the pods of one installation, and return their nodes. Then delete the pods."""
        selector = {"kubernetes.io/hostname": node} if node else {"pool": self.name}
        pod = {
            "metadata": template["metadata"] | {"generateName": "pod-"},
            "spec": template["spec"] | {"nodeSelector": selector},
        }
        if any(mount["name"] == "data" for mount in pod["spec"]["containers"][0].get("volumeMounts", ())):
            pod["spec"]["volumes"] = [*pod["spec"]["volumes"], {"name": "data", "emptyDir": {}}]
        for _ in range(replicas):
            self.api.call("POST", self.pods, pod)
        listing = f"{self.pods}?labelSelector=app"

        def nodes() -> list[str] | None:
            found = [each["spec"].get("nodeName") for each in self.api.call("GET", listing)["items"]]
            return found if all(found) else None

        placed = wait_for("the scheduler", nodes, poll=0.01)
        self.api.call("DELETE", listing, {"gracePeriodSeconds": 0})
        return placed

    def shapes(self, spec: dict[str, Any], installations: int, replicas: int = 0) -> Counter[tuple[int, int]]:
        """Count the installations by their number of zones and their number of nodes."""
        placements = (self.place(spec["template"], replicas or spec["replicas"]) for _ in range(installations))
        return Counter((len({self.zones[node] for node in nodes}), len(set(nodes))) for nodes in placements)


@pytest.fixture(scope="module")
def api(tmp_path_factory: pytest.TempPathFactory) -> Iterator[APIServer]:
    with control_plane(tmp_path_factory.mktemp("kubernetes")) as api, component(api, "kube-scheduler"):
        yield api


@pytest.mark.parametrize("source", ["chart", "kustomize"])
@pytest.mark.parametrize(("kind", "pods"), [("StatefulSet", 3), ("Deployment", 2)])
def test_forty_of_forty_installations_give_each_pod_its_own_zone(api, source, kind, pods):
    assert Pool(api, THREE_ZONES).shapes(workload(source, kind), 40) == {(pods, pods): 40}


def test_the_chart_of_0_5_0_gives_one_zone_a_majority(api):
    assert Pool(api, THREE_ZONES).shapes(workload("0.5.0", "StatefulSet"), 20, replicas=3)[3, 3] < 20


def test_a_busy_zone_still_gets_a_server(api):
    pool = Pool(api, THREE_ZONES, loads=[0, 0, 0, 0.5, 0.5, 0.5, 0.9, 0.9, 0.9])

    assert pool.shapes(workload("chart", "StatefulSet"), 10) == {(3, 3): 10}


def test_no_zone_gets_three_of_five_servers(api):
    pool, template = Pool(api, THREE_ZONES), workload("chart", "StatefulSet")["template"]

    for _ in range(10):
        nodes = pool.place(template, 5)
        assert (sorted(Counter(map(pool.zones.get, nodes)).values()), len(set(nodes))) == ([1, 2, 2], 5)


@pytest.mark.parametrize(
    ("zones", "shape"),
    [("---", (1, 3)), ("aaa", (1, 3)), ("abb", (2, 3)), ("a--", (2, 3)), ("-", (1, 1)), ("a", (1, 1))],
)
def test_without_three_zones_the_servers_still_start_and_prefer_different_nodes(api, zones, shape):
    pool = Pool(api, zones, loads=[0, 0.5, 0.8][: len(zones)])  # the load alone would put all on the first node

    assert pool.shapes(workload("chart", "StatefulSet"), 5) == {shape: 5}
