"""Upgrades, rollbacks and drains of the chart, with the real controllers of Kubernetes."""

from __future__ import annotations

import json
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.testkit.manual import steps
from tests.testkit.processes.cluster import ROOT, wait_for
from tests.testkit.processes.other_releases import V0_5
from tests.testkit.programs.control_plane import NEEDS_CONTROL_PLANE, Release, component, control_plane
from tests.testkit.programs.helm import CHART
from tests.testkit.programs.kubernetes import APIServer

pytestmark = [pytest.mark.story, NEEDS_CONTROL_PLANE]

FORMER = V0_5.commit
CONTROLLERS = "--controllers=statefulset,deployment,replicaset,disruption"
SERVERS = "caserver-0", "caserver-1", "caserver-2"


@pytest.fixture(scope="module")
def api(tmp_path_factory: pytest.TempPathFactory) -> Iterator[APIServer]:
    with control_plane(tmp_path_factory.mktemp("kubernetes")) as server:
        for namespace in ("shop", "jobs"):
            server.account(namespace, "default")
        yield server


@pytest.fixture
def controllers(api: APIServer) -> Iterator[None]:
    with component(api, "kube-controller-manager", CONTROLLERS):
        yield


@pytest.fixture(scope="module")
def former_chart(tmp_path_factory: pytest.TempPathFactory) -> Path:
    archive = subprocess.run(
        ["git", "-c", f"safe.directory={ROOT}", "archive", f"{FORMER}:deploy/helm/caserver"],
        cwd=ROOT,
        capture_output=True,
        check=False,
    )
    if archive.returncode != 0:
        pytest.skip(f"needs the commit {FORMER}")
    directory = tmp_path_factory.mktemp("chart")
    subprocess.run(["tar", "-x", "-C", directory], input=archive.stdout, check=True)
    return directory


def version(tag: str, partition: int = 0) -> dict[str, Any]:
    return {"image": {"repository": "caserver", "tag": tag}, "servers": {"updatePartition": partition}}


def tags(release: Release) -> list[str]:
    """Return the image tag of each server, once the controller has seen the latest change and all pods exist."""

    def settled() -> list[str] | None:
        servers, pods = release.api.call("GET", release.servers), release.pods()
        conditions = [each for pod in pods.values() for each in pod["status"].get("conditions", ())]
        seen = servers["status"].get("observedGeneration"), servers["status"].get("readyReplicas", 0), len(pods)
        if seen != (servers["metadata"]["generation"], sum(each["status"] == "True" for each in conditions), 3):
            return None
        return [pods[name]["spec"]["containers"][0]["image"].partition(":")[2] for name in SERVERS]

    return wait_for("the controller", settled)


def wait_for_tags(release: Release, *wanted: str) -> None:
    wait_for(f"the tags {wanted}", lambda: tags(release) == list(wanted) or None)


def make_ready(release: Release) -> Release:
    for name in release.wait_for_pods(3):
        release.set_ready(name)
    tags(release)
    return release


def running(api: APIServer, namespace: str) -> Release:
    release = Release(api, namespace)
    release.apply(**version("old"))
    return make_ready(release)


@pytest.mark.parametrize("way", ["values", "reuse-values", "template"])
@pytest.mark.parametrize("sample", ["everything", "signer_alone"])
def test_an_installation_of_0_5_0_upgrades_with_its_values(api, former_chart, sample, way):
    values = json.loads((ROOT / f"tests/releases/{FORMER}/chart/{sample}.json").read_text())
    release = Release(api, f"{sample}-{way}".replace("_", "-"))
    install = release.sync if way == "template" else release.apply

    def workloads() -> list[Any]:
        listing = release.kubectl("get", "statefulsets,deployments", f"--namespace={release.namespace}", "-o=json")
        return json.loads(listing)["items"]

    install(former_chart, **values)
    before = workloads()
    if way == "reuse-values":
        release.helm("upgrade", "caserver", CHART, "--reuse-values")
    else:
        install(**values)

    after = workloads()
    assert [each["metadata"]["uid"] for each in after] == [each["metadata"]["uid"] for each in before]
    assert {each["spec"]["template"]["metadata"]["labels"]["app.kubernetes.io/name"] for each in after} == {"caserver"}
    if way != "template":
        release.helm("rollback", "caserver", "--no-hooks")  # the Job needs a kubelet
        assert [each["spec"]["template"] for each in workloads()] == [each["spec"]["template"] for each in before]


def test_further_labels_change_nothing_that_kubernetes_keeps_fixed(api):
    release, signer = Release(api, "labels"), {"secrets": {"shop/web-tls": {"service": "web"}}}
    release.apply(signer=signer)

    release.apply(signer=signer, **{"global": {"commonLabels": {"app": "platform", "team": "security"}}})

    assert api.call("GET", release.servers)["spec"]["template"]["metadata"]["labels"]["team"] == "security"


def test_without_a_partition_a_rollout_stops_a_second_server(api, controllers):
    release = running(api, "unguarded")
    release.apply(**version("new"))
    wait_for_tags(release, "old", "old", "new")

    release.set_ready("caserver-0", ready=False)
    release.set_ready("caserver-2")

    wait_for_tags(release, "old", "new", "new")


def test_the_loop_of_the_manual_ends_when_another_server_fails_and_can_be_repeated(api, controllers, tmp_path):
    release = running(api, "caserver")
    (loop,) = steps("reference/chart.md#one-server-at-a-time")
    (tmp_path / "values.yaml").write_text(json.dumps(version("new")))
    (tmp_path / "deploy").symlink_to(ROOT / "deploy")
    environ = {"HOME": str(tmp_path), "PATH": os.environ["PATH"], "KUBECONFIG": str(api.directory / "kubeconfig")}

    def type_loop(*, failing: str = "") -> None:
        # The server fails between two steps, at the moment when Helm ends.
        fail = f'kubectl -n caserver patch pod {failing} --subresource=status -p \'{{"status": {{"conditions": [{{"type": "Ready", "status": "False"}}]}}}}\''
        script = f'helm() {{ command helm "$@" && {fail if failing else "true"}; }}\n{loop}'
        script = script.replace("--for=condition=Ready", "--for=condition=Ready --timeout=0")

        def play_kubelet() -> int | None:
            for name, pod in release.pods().items():
                if pod["status"]["phase"] == "Pending":
                    release.set_ready(name)
            return shell.poll()

        with subprocess.Popen(["bash", "-c", script], cwd=tmp_path, env=environ) as shell:
            wait_for("the loop", play_kubelet)

    type_loop(failing="caserver-0")
    assert tags(release) == ["old", "old", "new"]

    release.set_ready("caserver-0")
    type_loop()
    assert tags(release) == ["new", "new", "new"]


def test_with_argo_cd_only_a_lower_partition_replaces_a_server(api, controllers):
    release = Release(api, "argo")
    release.sync(**version("old", 3))
    make_ready(release).set_ready("caserver-0", ready=False)

    release.sync(**version("new", 3))
    assert tags(release) == ["old", "old", "old"]
    for partition in (2, 1, 0):
        make_ready(release).sync(**version("new", partition))
        wait_for_tags(release, *["old"] * partition, *["new"] * (3 - partition))
        assert tags(make_ready(release)).count("old") == partition

    release.sync(**version("new", 3))
    api.call("DELETE", f"{release.core}/pods/caserver-0")
    assert tags(release) == ["new", "new", "new"]


def test_a_second_server_that_fails_returns_to_its_former_image_while_the_others_run(api, controllers):
    release = running(api, "second")
    release.apply(**version("new"))
    wait_for_tags(release, "old", "old", "new")
    release.set_ready("caserver-2")
    wait_for_tags(release, "old", "new", "new")
    release.set_ready("caserver-1", ready=False)

    release.apply(**version("new", 3))
    tags(release)
    api.call("DELETE", f"{release.core}/pods/caserver-1")

    assert tags(release) == ["old", "old", "new"]


@pytest.mark.parametrize("gate", ["false", "true"], ids=["default", "as in 1.35.0"])
def test_a_broken_pod_that_is_deleted_after_a_rollback_gets_the_former_image(api, gate):
    with component(api, "kube-controller-manager", CONTROLLERS, f"--feature-gates=MaxUnavailableStatefulSet={gate}"):
        release = running(api, f"rollback-{gate}")
        release.apply(**version("broken"))
        wait_for_tags(release, "old", "old", "broken")
        release.set_ready("caserver-2", ready=False)

        release.helm("rollback", "caserver", "--no-hooks")  # the Job needs a kubelet
        if tags(release)[2] == "broken":
            api.call("DELETE", f"{release.core}/pods/caserver-2")

        assert tags(release) == ["old", "old", "old"]


def test_unready_signers_block_no_drain_but_the_last_ready_one_does(api, controllers):
    release = Release(api, "drain")
    release.apply(signer={"secrets": {"shop/web-tls": {"service": "web"}}})
    first, second = release.wait_for_pods(2, "caserver-signer")
    budget = "/apis/policy/v1/namespaces/drain/poddisruptionbudgets/caserver-signer"

    def may_evict(name: str, *, healthy: int) -> bool:
        wanted = {"currentHealthy": healthy, "expectedPods": 2}.items()
        wait_for("the budget", lambda: api.call("GET", budget)["status"].items() >= wanted or None)
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}}
        return api.send("POST", f"{release.core}/pods/{name}/eviction?dryRun=All", eviction).ok

    release.set_ready(first)
    release.set_ready(second, ready=False)
    assert not may_evict(first, healthy=1)
    release.set_ready(first, ready=False)
    assert may_evict(first, healthy=0)
