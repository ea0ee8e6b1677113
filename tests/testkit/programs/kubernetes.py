"""A real API server of Kubernetes on loopback, with the permissions of ``deploy/``. The tests play the kubelet."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Self

import requests
import yaml
from cryptography.hazmat.primitives.asymmetric import ec

from caserver.host.signer.settings import SIGNER_NAME
from tests.testkit.builders.pods import proven
from tests.testkit.processes.cluster import (
    ROOT,
    WITHOUT_RICH,
    agent_command,
    dies_with_us,
    free_ports,
    give_back,
    wait_for,
)
from tests.testkit.waiting import HANG_LIMIT

CERTIFICATES = "/apis/certificates.k8s.io"
BUNDLE = f"{CERTIFICATES}/v1beta1/clustertrustbundles/{SIGNER_NAME.replace('/', ':')}:roots"
_USERS = 'admin,admin,1,"system:masters"\nkubelet,system:node:node,2,"system:nodes"\n'
_GATES = "PodCertificateRequest=true,ClusterTrustBundle=true,ClusterTrustBundleProjection=true"
_VERSIONS = "certificates.k8s.io/v1alpha1=true,certificates.k8s.io/v1beta1=true"
_RBAC = "/apis/rbac.authorization.k8s.io/v1"
_PLACES = {
    "ServiceAccount": "/api/v1/namespaces/caserver/serviceaccounts",
    "ClusterRole": f"{_RBAC}/clusterroles",
    "ClusterRoleBinding": f"{_RBAC}/clusterrolebindings",
}


def missing_programs() -> list[str]:
    return [each for each in ("etcd", "kube-apiserver") if shutil.which(each) is None]


@dataclass
class Asked:
    """A request of the kubelet."""

    path: str
    key: Any
    pod: dict[str, Any]


class APIServer:
    def __init__(self, directory: Path, port: int, etcd_port: int, *, has_gates: bool) -> None:
        self.directory, self.port, self.url = directory, port, f"https://127.0.0.1:{port}"
        self.ca_file, self.token_file = directory / "apiserver.crt", directory / "signer.token"
        self._http = requests.Session()
        self._http.trust_env = False
        self._node_uid = ""
        self._process: subprocess.Popen[bytes] | None = None
        (directory / "users").write_text(_USERS)
        accounts_key = ROOT / "tests/testkit/keys/rsa-2048.pem"
        self._command = [
            *("kube-apiserver", f"--etcd-servers=http://127.0.0.1:{etcd_port}", f"--cert-dir={directory}"),
            *("--bind-address=127.0.0.1", "--advertise-address=127.0.0.1", f"--secure-port={port}"),
            *("--endpoint-reconciler-type=none", "--service-cluster-ip-range=10.96.0.0/16"),
            *(f"--token-auth-file={directory}/users", "--authorization-mode=Node,RBAC"),
            "--enable-admission-plugins=NodeRestriction",
            *((f"--feature-gates={_GATES}", f"--runtime-config={_VERSIONS}") if has_gates else ()),
            "--service-account-issuer=https://kubernetes.default.svc",
            *(f"--service-account-key-file={accounts_key}", f"--service-account-signing-key-file={accounts_key}"),
        ]

    def start(self) -> None:
        self._process = _started(self._command, self.directory / "apiserver.log")

        def is_ready() -> bool | None:
            assert self._process.poll() is None, (self.directory / "apiserver.log").read_text()[-2000:]
            try:
                return self.send("GET", "/readyz").ok or None
            except OSError:
                return None

        wait_for("the API server", is_ready, poll=0.2)

    def kill(self) -> None:
        if self._process is not None:
            _end(self._process)

    def send(self, method: str, path: str, body: Any = None, user: str = "admin") -> requests.Response:
        headers = {"Authorization": f"Bearer {user}"}
        headers |= {"Content-Type": "application/merge-patch+json"} if method == "PATCH" else {}
        return self._http.request(
            method, self.url + path, json=body, headers=headers, verify=self.ca_file, timeout=HANG_LIMIT
        )

    def call(self, method: str, path: str, body: Any = None, user: str = "admin") -> Any:
        answer = self.send(method, path, body, user)
        assert answer.ok, answer.text
        return answer.json()

    def install(self) -> None:
        """Create the node, and the account of the signer with its token."""
        self._node_uid = self.call("POST", "/api/v1/nodes", {"metadata": {"name": "node"}})["metadata"]["uid"]
        self.call("POST", "/api/v1/namespaces", {"metadata": {"name": "caserver"}})
        for each in yaml.safe_load_all((ROOT / "deploy/kubernetes/signer/rbac.yaml").read_text()):
            self.call("POST", _PLACES[each["kind"]], each)
        token = self.call("POST", f"{_PLACES['ServiceAccount']}/caserver-signer/token", {"spec": {}})
        self.token_file.write_text(token["status"]["token"])

    def account(self, namespace: str, name: str) -> str:
        """Return the UID of an account; create it and its namespace if necessary."""
        path = f"/api/v1/namespaces/{namespace}/serviceaccounts"
        if (found := self.send("GET", f"{path}/{name}")).ok:
            return found.json()["metadata"]["uid"]
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        self.send("POST", "/api/v1/namespaces", {"metadata": {"name": namespace, "labels": labels}})
        return self.call("POST", path, {"metadata": {"name": name}})["metadata"]["uid"]

    def pod(self, namespace: str, account: str, *, deployment: str = "", **projection: Any) -> dict[str, Any]:
        """Create a pod on the node."""
        self.account(namespace, account)
        wish = {"signerName": SIGNER_NAME, "keyType": "ECDSAP256", "credentialBundlePath": "combined.pem", **projection}
        metadata: dict[str, Any] = {"generateName": f"{account}-"}
        if deployment:
            owner = {"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": f"{deployment}-5d8f", "uid": "1"}
            metadata |= {"ownerReferences": [{**owner, "controller": True}], "labels": {"pod-template-hash": "5d8f"}}
        limited = {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}}
        spec = {
            "nodeName": "node",
            "serviceAccountName": account,
            "securityContext": {"runAsNonRoot": True, "seccompProfile": {"type": "RuntimeDefault"}},
            "containers": [{"name": "main", "image": "none", "securityContext": limited}],
            "volumes": [{"name": "leaf", "projected": {"sources": [{"podCertificate": wish}]}}],
        }
        return self.call("POST", f"/api/v1/namespaces/{namespace}/pods", {"metadata": metadata, "spec": spec})

    def delete(self, pod: dict[str, Any]) -> None:
        self.call("DELETE", pod_path(pod), {"gracePeriodSeconds": 0})

    def ask(self, pod: dict[str, Any], key: Any = None) -> Asked:
        """Request a leaf as the kubelet does."""
        metadata, account = pod["metadata"], pod["spec"]["serviceAccountName"]
        wish = pod["spec"]["volumes"][0]["projected"]["sources"][0]["podCertificate"]
        key = key or ec.generate_private_key(ec.SECP256R1())
        public_key, proof = proven(key, metadata["uid"])
        spec = {
            "signerName": wish["signerName"],
            "maxExpirationSeconds": wish.get("maxExpirationSeconds"),
            "podName": metadata["name"],
            "podUID": metadata["uid"],
            "nodeName": "node",
            "nodeUID": self._node_uid,
            "serviceAccountName": account,
            "serviceAccountUID": self.account(metadata["namespace"], account),
            "pkixPublicKey": public_key,
            "proofOfPossession": proof,
        }
        path = f"{CERTIFICATES}/v1alpha1/namespaces/{metadata['namespace']}/podcertificaterequests"

        def create() -> Any:  # the caches of the admission may lack the pod for a moment
            answer = self.send("POST", path, {"metadata": {"generateName": "req-"}, "spec": spec}, "kubelet")
            assert answer.status_code != 422, answer.text
            return answer.json() if answer.ok else None

        return Asked(f"{path}/{wait_for('the request to be accepted', create)['metadata']['name']}", key, pod)

    def status(self, asked: Asked) -> dict[str, Any] | None:
        """Return the answer to a request, if it has one."""
        status = self.call("GET", asked.path)["status"]
        return status if status.get("conditions") else None

    def events(self, pod: dict[str, Any]) -> list[str]:
        found = self.call("GET", f"/api/v1/events?fieldSelector=involvedObject.uid={pod['metadata']['uid']}")
        return [each["message"] for each in found["items"]]


def pod_path(pod: dict[str, Any]) -> str:
    return "/api/v1/namespaces/{namespace}/pods/{name}".format_map(pod["metadata"])


@contextmanager
def api_server(directory: Path, *, pod_certificates: bool = True) -> Iterator[APIServer]:
    """Without ``pod_certificates``, it has no feature gate, no node, and no account for the signer."""
    directory.mkdir(parents=True, exist_ok=True)
    port, clients, peers = ports = free_ports(3)
    etcd = ["etcd", f"--data-dir={directory}/etcd", "--unsafe-no-fsync", f"--listen-peer-urls=http://127.0.0.1:{peers}"]
    etcd += [f"--{each}-client-urls=http://127.0.0.1:{clients}" for each in ("listen", "advertise")]
    with ExitStack() as stack:
        stack.callback(give_back, ports)
        stack.callback(_end, _started(etcd, directory / "etcd.log"))
        server = APIServer(directory, port, clients, has_gates=pod_certificates)
        stack.callback(server.kill)
        server.start()
        if pod_certificates:
            server.install()
        yield server


class SignerProcess:
    """A real ``caserver signer``."""

    def __init__(self, directory: Path, kubernetes: APIServer, settings: dict[str, Any]) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        (self._port,), self._file, self._log = free_ports(1), directory / "signer.json", directory / "signer.log"
        endpoint = {"address": kubernetes.url, "ca_file": kubernetes.ca_file, "token_file": kubernetes.token_file}
        self.settings = {"kubernetes": endpoint, "metrics_addr": f"127.0.0.1:{self._port}", **settings}

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, _kind: object, error: BaseException | None, _trace: object) -> None:
        self.kill()
        give_back([self._port])
        if error is not None:
            error.add_note(self.log)

    @property
    def log(self) -> str:
        return self._log.read_text()

    def start(self) -> None:
        self._file.write_text(json.dumps(self.settings, default=str))
        self.process = _started(agent_command("signer", f"-config-file={self._file}"), self._log)

    def kill(self) -> None:
        _end(self.process)

    def page(self, path: str) -> str | None:
        """Return the text of a page; None unless its status is 200."""
        try:
            answer = requests.get(f"http://127.0.0.1:{self._port}{path}", timeout=HANG_LIMIT)
        except OSError:
            return None
        return answer.text if answer.ok else None

    def wait_ready(self) -> None:
        wait_for("the signer to be ready", lambda: self.page("/ready"))


def _started(command: list[str], log: Path) -> subprocess.Popen[bytes]:
    with log.open("ab") as file:
        environ = {**os.environ, **WITHOUT_RICH}
        return subprocess.Popen(
            dies_with_us(command), stdin=subprocess.DEVNULL, stdout=file, stderr=file, cwd=ROOT, env=environ
        )


def _end(process: subprocess.Popen[bytes]) -> None:
    process.kill()
    process.wait()
