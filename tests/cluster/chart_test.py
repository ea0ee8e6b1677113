"""Helm installs the chart at a real API server. No pod runs; ``scripts/kube secrets chart`` has a kubelet."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
import yaml

from tests.testkit.programs.control_plane import NEEDS_CONTROL_PLANE, Release, control_plane
from tests.testkit.programs.helm import Refused
from tests.testkit.programs.kubernetes import APIServer

pytestmark = [pytest.mark.story, NEEDS_CONTROL_PLANE]

SECRETS = {
    "shop/web-tls": {"service": "web", "check": ["ingress/traefik:websecure"]},
    "jobs/batch-tls": {"service": "batch"},
}


@pytest.fixture(scope="module")
def api(tmp_path_factory: pytest.TempPathFactory) -> Iterator[APIServer]:
    with control_plane(tmp_path_factory.mktemp("kubernetes")) as server:
        for namespace in ("shop", "ingress", "jobs"):
            server.account(namespace, "default")
        yield server


def test_the_signer_has_rights_only_where_it_serves(api):
    release = Release(api, "rights")
    release.apply(signer={"secrets": SECRETS})
    leases = "leases.coordination.k8s.io"
    slices = "endpointslices.discovery.k8s.io"
    allowed = [
        ("create", leases, "rights"),
        ("get", "namespaces", "rights/rights"),
        *((verb, leases, "rights/caserver-signer") for verb in ("get", "update")),
        *((verb, "secrets", place) for verb in ("list", "watch", "create") for place in ("shop", "jobs")),
        *((verb, "pods", "jobs") for verb in ("list", "watch")),
        *((verb, "secrets", place) for verb in ("get", "patch") for place in SECRETS),
        *(
            (verb, resource, place)
            for verb in ("list", "watch")
            for resource in ("pods", "services", slices)
            for place in ("shop", "ingress")
        ),
    ]
    refused = [
        ("get", "secrets", "rights/caserver-cluster"),
        *(("list", "secrets", place) for place in ("", "rights", "ingress")),
        *(("list", "pods", place) for place in ("", "rights")),
        ("list", "services", "jobs"),
        *(("patch", "secrets", place) for place in ("shop/other", "shop/batch-tls")),
        ("delete", "secrets", "shop/web-tls"),
        ("update", leases, "rights/other"),
        ("get", "namespaces", "kube-system/kube-system"),
    ]

    assert [request for request in allowed + refused if release.signer_may(*request)] == allowed


def test_the_config_map_of_0_5_0_and_the_cluster_secret_outlive_the_release(api):
    release = Release(api, "joining")
    marker = {"metadata": {"name": "caserver-initialized"}, "data": {"join_existing": "true"}}
    api.call("POST", f"{release.core}/configmaps", marker)
    release.apply()
    release.apply(servers={"joinExisting": True})

    release.helm("rollback", "caserver", "1", "--no-hooks")  # the Job needs a kubelet
    (server,) = api.call("GET", release.servers)["spec"]["template"]["spec"]["containers"]
    source = server["env"][-1]["valueFrom"]["configMapKeyRef"]
    release.helm("uninstall", "caserver")

    assert api.call("GET", f"{release.core}/configmaps/{source['name']}")["data"][source["key"]] == "true"
    assert (release.has("secrets/caserver-cluster"), release.has("services/caserver")) == (True, False)


@pytest.mark.parametrize("openshift", [False, True])
def test_the_rollback_job_is_admitted_beside_the_servers_and_no_selector_finds_it(api, openshift):
    release = Release(api, f"hook-{openshift}".lower())
    apart = {"podAntiAffinity": {"requiredDuringSchedulingIgnoredDuringExecution": [{"topologyKey": "zone"}]}}
    common = {"commonLabels": {"app": "caserver", "team": "security"}, "openshift": openshift}
    release.apply(servers={"affinity": apart, "nodeSelector": {"pool": "ca"}}, **{"global": common})

    (job,) = yaml.safe_load_all(release.helm("get", "hooks", "caserver"))
    pod = job["spec"]["template"]
    api.call("POST", f"{release.core}/pods", pod | {"metadata": pod["metadata"] | {"name": "check"}})

    assert job["metadata"]["annotations"]["helm.sh/hook"] == "pre-rollback"
    assert (pod["spec"]["nodeSelector"], pod["spec"].get("affinity")) == ({"pool": "ca"}, None)
    assert ("runAsUser" in pod["spec"]["securityContext"]) != openshift
    assert (pod["metadata"]["labels"]["team"], release.pods()) == ("security", {})


def test_the_output_of_helm_template_starts_no_job_and_can_be_applied_again(api):
    release = Release(api, "applied")

    for tag in ("one", "two"):
        release.sync(image={"repository": "caserver", "tag": tag})

    assert api.call("GET", "/apis/batch/v1/namespaces/applied/jobs")["items"] == []


def test_fewer_servers_are_refused_while_a_further_one_has_a_volume(api):
    release = Release(api, "fewer")
    release.apply(servers={"replicas": 5})
    spec = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "1Gi"}}}
    api.call("POST", f"{release.core}/persistentvolumeclaims", {"metadata": {"name": "data-caserver-3"}, "spec": spec})

    with pytest.raises(Refused, match="caserver-3 has a volume"):
        release.apply()
    assert api.call("GET", release.servers)["spec"]["replicas"] == 5
    release.helm("uninstall", "caserver")
    with pytest.raises(Refused, match="caserver-3 has a volume"):
        release.apply()
    api.call("DELETE", f"{release.core}/persistentvolumeclaims/data-caserver-3")
    release.apply()


def test_servers_without_the_cluster_secret_are_refused(api):
    release = Release(api, "empty")
    api.call("DELETE", f"{release.core}/secrets/caserver-cluster")

    with pytest.raises(Refused, match="caserver init -kubernetes"):
        release.apply()


def test_the_signer_alone_serves_no_namespace_with_a_cluster_secret(api):
    Release(api, "servers")
    release = Release(api, "alone")
    signer = {"servers": ["https://caserver.servers.svc:8501"], "secrets": {"servers/web-tls": {"service": "web"}}}

    with pytest.raises(Refused, match="servers/web-tls is in the namespace of the cluster secret"):
        release.apply(servers={"enabled": False}, signer=signer)
    release.apply(servers={"enabled": False}, signer=signer | {"secrets": SECRETS})
