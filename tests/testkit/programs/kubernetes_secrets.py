"""Secrets at the real API server: the rights that the chart gives to the signer, and programs in place of pods."""

from __future__ import annotations

import base64
import socketserver
import ssl
import tempfile
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import cache
from pathlib import Path
from typing import Any

from tests.testkit.processes.cluster import wait_for
from tests.testkit.programs.helm import render
from tests.testkit.programs.kubernetes import APIServer
from tests.testkit.waiting import HANG_LIMIT

Files = Mapping[str, bytes]  # the keys of a Secret
_ACCOUNT = "caserver-signer"


def grant(kubernetes: APIServer, blocks: Mapping[str, Any], home: str = "caserver") -> None:
    """Create the Roles that the chart renders for these Secrets, with their namespaces, and write the signer's token.

    ``home`` is the namespace of the signer. A Role that exists stays as it is.
    """
    kubernetes.account(home, _ACCOUNT)
    for (kind, namespace, _), document in render({"signer": {"secrets": blocks}}, home).items():
        assert not kind.startswith("ClusterRole"), "Secrets must need no rights in the whole cluster"
        if kind in ("Role", "RoleBinding"):
            kubernetes.send("POST", "/api/v1/namespaces", {"metadata": {"name": namespace}})
            path = f"/apis/rbac.authorization.k8s.io/v1/namespaces/{namespace}/{kind.lower()}s"
            answer = kubernetes.send("POST", path, document)
            assert answer.status_code in (201, 409), answer.text
    token = kubernetes.call("POST", f"/api/v1/namespaces/{home}/serviceaccounts/{_ACCOUNT}/token", {"spec": {}})
    kubernetes.token_file.write_text(token["status"]["token"])


def signer_settings(kubernetes: APIServer, blocks: Mapping[str, Any], home: str = "caserver") -> dict[str, Any]:
    """Return the settings of a signer that concern Kubernetes."""
    files = {"ca_file": kubernetes.ca_file, "token_file": kubernetes.token_file}
    return {"kubernetes": {"address": kubernetes.url, "namespace": home, **files}, "secret": blocks}


def secret_path(title: str) -> str:
    """``title`` is NAMESPACE/NAME."""
    return "/api/v1/namespaces/{}/secrets/{}".format(*title.split("/"))


def files_of(secret: Mapping[str, Any]) -> Files:
    return {name: base64.b64decode(value) for name, value in secret["data"].items()}


def mounting_pod(kubernetes: APIServer, title: str, deployment: str, **members: object) -> dict[str, Any]:
    """Create a pod of a Deployment that mounts the Secret NAMESPACE/NAME, with further members in its spec."""
    namespace, name = title.split("/")
    kubernetes.account(namespace, "default")
    owner = {"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": f"{deployment}-5d8f", "uid": "1"}
    metadata = {
        "generateName": f"{deployment}-5d8f-",
        "ownerReferences": [{**owner, "controller": True}],
        "labels": {"pod-template-hash": "5d8f"},
    }
    spec = {
        "containers": [{"name": "main", "image": "none"}],
        "volumes": [{"name": "tls", "secret": {"secretName": name}}],
        **members,
    }

    def create() -> Any:  # the caches of the admission may lack the account for a moment
        answer = kubernetes.send("POST", f"/api/v1/namespaces/{namespace}/pods", {"metadata": metadata, "spec": spec})
        assert answer.status_code != 422, answer.text
        return answer.json() if answer.ok else None

    return wait_for("the pod to be accepted", create)


def endpoint(pod: Mapping[str, Any], address: str, **conditions: bool) -> dict[str, Any]:
    """Return the entry of a pod in an EndpointSlice."""
    target = {member: pod["metadata"][member] for member in ("namespace", "name", "uid")}
    return {"addresses": [address], "conditions": conditions, "targetRef": {"kind": "Pod", **target}}


def expose(kubernetes: APIServer, title: str, port: int, endpoints: Sequence[Mapping[str, Any]]) -> str:
    """Create a Service whose port 443, named https, leads to ``port``. Return the path of its EndpointSlice."""
    namespace, name = title.split("/")
    ports = [{"name": "metrics", "port": 9090}, {"name": "https", "port": 443, "targetPort": port}]
    service = {"metadata": {"name": name}, "spec": {"ports": ports}}
    kubernetes.call("POST", f"/api/v1/namespaces/{namespace}/services", service)
    document = {
        "metadata": {"generateName": f"{name}-", "labels": {"kubernetes.io/service-name": name}},
        "addressType": "IPv4",
        "ports": [{"name": "metrics", "port": 9090}, {"name": "https", "port": port}],
        "endpoints": endpoints,
    }
    path = f"/apis/discovery.k8s.io/v1/namespaces/{namespace}/endpointslices"
    return f"{path}/{kubernetes.call('POST', path, document)['metadata']['name']}"


def tls_context(files: Files, *, is_server: bool) -> ssl.SSLContext:
    """Return one side of mutual TLS that knows nothing of caserver."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER if is_server else ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_REQUIRED
    context.load_verify_locations(cadata=files["ca.crt"].decode())
    with tempfile.TemporaryDirectory() as directory:
        for name in ("tls.crt", "tls.key"):
            Path(directory, name).write_bytes(files[name])
        context.load_cert_chain(Path(directory, "tls.crt"), Path(directory, "tls.key"))
    return context


@contextmanager
def tls_server(address: tuple[str, int], files_at: Callable[[str], Files]) -> Iterator[tuple[str, int]]:
    """Run a server with mutual TLS, and yield its address. It sends one byte to each client that it accepts.

    For each connection, it asks for the files of the called host.
    """

    @cache
    def context_with(*files: tuple[str, bytes]) -> ssl.SSLContext:
        return tls_context(dict(files), is_server=True)

    class Handler(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            context = context_with(*files_at(self.request.getsockname()[0]).items())
            self.request.settimeout(HANG_LIMIT)
            with suppress(OSError), context.wrap_socket(self.request, server_side=True) as connection:
                connection.sendall(b"x")
                connection.recv(1)

    class Server(socketserver.ThreadingTCPServer):
        request_queue_size = 128
        daemon_threads = True

    with Server(address, Handler) as server:
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        try:
            yield server.socket.getsockname()
        finally:
            server.shutdown()
