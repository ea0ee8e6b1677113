"""The real scheduler and controllers of Kubernetes, and releases of the chart. No pod runs: tests set the states of pods."""

from __future__ import annotations

import json
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from tests.testkit.processes.cluster import dies_with_us, wait_for
from tests.testkit.programs.helm import CHART, helm
from tests.testkit.programs.kubernetes import APIServer, api_server
from tests.testkit.waiting import HANG_LIMIT

_PROGRAMS = "etcd", "helm", "kubectl", "kube-apiserver", "kube-controller-manager", "kube-scheduler"
_MISSING = [each for each in _PROGRAMS if shutil.which(each) is None]
NEEDS_CONTROL_PLANE = pytest.mark.skipif(bool(_MISSING), reason=f"needs {_MISSING}")


@contextmanager
def control_plane(directory: Path) -> Iterator[APIServer]:
    """Run an API server without feature gates, and write the file ``kubeconfig`` for its administrator."""
    with api_server(directory, pod_certificates=False) as api:
        kubeconfig = {
            "current-context": "test",
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "admin"}}],
            "clusters": [{"name": "test", "cluster": {"server": api.url, "certificate-authority": str(api.ca_file)}}],
            "users": [{"name": "admin", "user": {"token": "admin"}}],
        }
        (directory / "kubeconfig").write_text(json.dumps(kubeconfig))
        yield api


@contextmanager
def component(api: APIServer, program: str, *flags: str) -> Iterator[None]:
    """Run kube-scheduler or kube-controller-manager. It opens no port."""
    command = [program, f"--kubeconfig={api.directory}/kubeconfig", "--secure-port=0", "--leader-elect=false"]
    command += ["--kube-api-qps=1000", "--kube-api-burst=1000", *flags]
    with (
        (api.directory / f"{program}.log").open("ab") as log,
        subprocess.Popen(dies_with_us(command), stdin=subprocess.DEVNULL, stdout=log, stderr=log) as process,
    ):
        try:
            yield
        finally:
            process.kill()


class Release:
    """The chart in a namespace of its own, which has the cluster secret."""

    def __init__(self, api: APIServer, namespace: str) -> None:
        self.api = api
        self.namespace = namespace
        self.core = f"/api/v1/namespaces/{namespace}"
        self.servers = f"/apis/apps/v1/namespaces/{namespace}/statefulsets/caserver"
        api.account(namespace, "default")
        api.call("POST", f"{self.core}/secrets", {"metadata": {"name": "caserver-cluster"}})

    def helm(self, *words: Any, values: dict[str, Any] | None = None) -> str:
        kubeconfig = self.api.directory / "kubeconfig"
        return helm(*words, f"--namespace={self.namespace}", values=values, kubeconfig=kubeconfig)

    def kubectl(self, *words: str, given: str = "") -> str:
        place = f"--kubeconfig={self.api.directory}/kubeconfig", f"--cache-dir={self.api.directory}/cache"
        done = subprocess.run(
            ["kubectl", *place, *words], input=given, capture_output=True, text=True, timeout=HANG_LIMIT, check=False
        )
        assert done.returncode == 0, done.stderr
        return done.stdout

    def apply(self, chart: Path = CHART, **values: Any) -> None:
        self.helm("upgrade", "--install", "caserver", chart, values=values)

    def sync(self, chart: Path = CHART, **values: Any) -> None:
        """Apply the output of ``helm template``, as Argo CD does."""
        self.kubectl("apply", "--filename=-", given=self.helm("template", "caserver", chart, values=values))

    def has(self, path: str) -> bool:
        return self.api.send("GET", f"{self.core}/{path}").ok

    def pods(self, app: str = "caserver") -> dict[str, Any]:
        found = self.api.call("GET", f"{self.core}/pods?labelSelector=app={app}")["items"]
        return {pod["metadata"]["name"]: pod for pod in found}

    def wait_for_pods(self, count: int, app: str = "caserver") -> dict[str, Any]:
        return wait_for(f"{count} pods", lambda: pods if len(pods := self.pods(app)) == count else None)

    def set_ready(self, name: str, *, ready: bool = True) -> None:
        """Report the state of a running pod. That state began long ago, so ``minReadySeconds`` has passed."""
        condition = {"type": "Ready", "status": str(ready), "lastTransitionTime": "2020-01-01T00:00:00Z"}
        status = {"phase": "Running", "conditions": [condition]}
        self.api.call("PATCH", f"{self.core}/pods/{name}/status", {"status": status})

    def signer_may(self, verb: str, resource: str, place: str) -> bool:
        """``resource`` is KIND[.GROUP], and ``place`` is [NAMESPACE][/NAME]."""
        kind, _, group = resource.partition(".")
        namespace, _, name = place.partition("/")
        attributes = {"verb": verb, "resource": kind, "group": group, "namespace": namespace, "name": name}
        spec = {"user": f"system:serviceaccount:{self.namespace}:caserver-signer", "resourceAttributes": attributes}
        review = self.api.call("POST", "/apis/authorization.k8s.io/v1/subjectaccessreviews", {"spec": spec})
        return review["status"]["allowed"]
