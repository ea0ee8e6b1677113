"""Helm installs the chart at a real API server. No pod runs; ``scripts/kube secrets chart`` has a kubelet."""

from __future__ import annotations

import json
from collections.abc import Iterator
from typing import Any

import pytest

from tests.testkit.programs.helm import CHART, NEEDS_HELM, Refused, helm
from tests.testkit.programs.kubernetes import APIServer, api_server, missing_programs

pytestmark = [
    pytest.mark.story,
    NEEDS_HELM,
    pytest.mark.skipif(bool(missing_programs()), reason=f"needs {missing_programs()}"),
]

SECRETS = {
    "shop/web-tls": {"service": "web", "check": ["ingress/traefik:websecure"]},
    "jobs/batch-tls": {"service": "batch"},
}


class Release:
    """The chart in a namespace of its own, which has the cluster secret."""

    def __init__(self, api: APIServer, namespace: str) -> None:
        self.api = api
        self.namespace = namespace
        self.core = f"/api/v1/namespaces/{namespace}"
        self.servers = f"/apis/apps/v1/namespaces/{namespace}/statefulsets/caserver"
        api.account(namespace, "default")
        api.call("POST", f"{self.core}/secrets", {"metadata": {"name": "caserver-cluster"}})

    def helm(self, *words: Any, values: dict[str, Any] | None = None) -> None:
        helm(*words, f"--namespace={self.namespace}", values=values, kubeconfig=self.api.directory / "kubeconfig")

    def apply(self, **values: Any) -> None:
        self.helm("upgrade", "--install", "caserver", CHART, values=values)

    def has(self, path: str) -> bool:
        return self.api.send("GET", f"{self.core}/{path}").ok

    def signer_may(self, verb: str, resource: str, place: str) -> bool:
        """``resource`` is KIND[.GROUP], and ``place`` is [NAMESPACE][/NAME]."""
        kind, _, group = resource.partition(".")
        namespace, _, name = place.partition("/")
        attributes = {"verb": verb, "resource": kind, "group": group, "namespace": namespace, "name": name}
        spec = {"user": f"system:serviceaccount:{self.namespace}:caserver-signer", "resourceAttributes": attributes}
        review = self.api.call("POST", "/apis/authorization.k8s.io/v1/subjectaccessreviews", {"spec": spec})
        return review["status"]["allowed"]


@pytest.fixture(scope="module")
def api(tmp_path_factory: pytest.TempPathFactory) -> Iterator[APIServer]:
    with api_server(tmp_path_factory.mktemp("kubernetes")) as server:
        kubeconfig = {
            "current-context": "test",
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "admin"}}],
            "clusters": [
                {"name": "test", "cluster": {"server": server.url, "certificate-authority": str(server.ca_file)}}
            ],
            "users": [{"name": "admin", "user": {"token": "admin"}}],
        }
        (server.directory / "kubeconfig").write_text(json.dumps(kubeconfig))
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
        *(("list", "pods", place) for place in ("", "jobs")),
        *(("patch", "secrets", place) for place in ("shop/other", "shop/batch-tls")),
        ("delete", "secrets", "shop/web-tls"),
        ("update", leases, "rights/other"),
        ("get", "namespaces", "kube-system/kube-system"),
    ]

    assert [request for request in allowed + refused if release.signer_may(*request)] == allowed


def test_servers_join_for_ever_once_one_of_them_was_ready(api):
    release = Release(api, "joining")
    marker = "configmaps/caserver-initialized"
    release.apply()
    release.apply()
    assert not release.has(marker), "servers that have not formed their cluster would wait for ever"

    api.call("PATCH", f"{release.servers}/status", {"status": {"replicas": 3, "readyReplicas": 1}})
    release.apply()
    (server,) = api.call("GET", release.servers)["spec"]["template"]["spec"]["containers"]
    source = server["env"][-1]["valueFrom"]["configMapKeyRef"]
    assert api.call("GET", f"{release.core}/configmaps/{source['name']}")["data"][source["key"]] == "true"

    release.helm("rollback", "caserver", "1", "--no-hooks")  # the Job needs a kubelet
    release.helm("uninstall", "caserver")
    assert (release.has(marker), release.has("secrets/caserver-cluster")) == (True, True)
    assert not release.has("services/caserver")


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
