"""The kubelets of a Kubernetes in memory, with their pods. Leaf and roots have a volume each."""

from __future__ import annotations

import base64
from collections.abc import Mapping
from dataclasses import dataclass, field
from math import inf

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, padding
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from tests.testkit.doubles.fakes import SeededEntropy
from tests.testkit.doubles.kubernetes import ApiServer, Document, seconds_of, verdict_of

SIGNER = "caserver.internal/mesh"
TICK = 1.0  # seconds between two calls of ``tick``
REFRESH_DELAY, WRITE_DELAY = 420, 90  # seconds, at most
_TEMPLATE = "5d9c7b"


@dataclass(eq=False)
class Pod:
    """Times are epoch seconds."""

    namespace: str
    account: str
    deployment: str = ""  # empty for a pod without a controller
    node: str = "node-1"
    kubelet: int = 0  # its minor release, if that is not the one of the API server
    key_type: str = "ECDSAP256"
    lifetime: int = 86400
    annotations: Mapping[str, str] = field(default_factory=dict)
    lies: Mapping[str, str] = field(default_factory=dict)  # members of its requests that differ from the pod
    name: str = field(init=False, default="")
    uid: str = field(init=False, default="")
    chain: str = field(init=False, default="")  # in its files; empty until it runs
    roots: str = field(init=False, default="")
    issued: str = field(init=False, default="")  # the latest chain that the kubelet has
    denial: Document = field(init=False, default_factory=dict)
    request: str = field(init=False, default="")  # name of the open one
    ask_at: float = field(init=False, default=0.0)
    chain_at: float = field(init=False, default=inf)  # when the kubelet writes the file
    roots_at: float = field(init=False, default=inf)

    def __repr__(self) -> str:
        return f"{self.namespace}/{self.name}"

    @property
    def runs(self) -> bool:
        return bool(self.chain)


class Kubelets:
    def __init__(self, server: ApiServer) -> None:
        self._server, self._chance = server, server.chance
        self._entropy = SeededEntropy(server.chance.getrandbits(64))
        self.pods: dict[str, Pod] = {}  # by UID
        self.crashes = 0
        self._created = 0
        server.listeners.append(self._hear)

    @property
    def running(self) -> list[Pod]:
        return [each for each in self.pods.values() if each.runs]

    @property
    def roots(self) -> str:
        """The roots for pods; empty without a bundle."""
        return "".join(each["spec"]["trustBundle"] for each in self._server.bundles.values())

    @property
    def next_due(self) -> float:
        return min((min(each.ask_at, each.chain_at, each.roots_at) for each in self.pods.values()), default=inf)

    def create(self, pod: Pod) -> Pod:
        self._created += 1
        pod.name, pod.uid = f"{pod.deployment or pod.account}-{self._created}", self._server.new_uid()
        self.pods[pod.uid] = pod
        self._store(pod, "Pending")
        self._ask(pod)
        return pod

    def delete(self, pod: Pod, *, phase: str = "") -> None:
        """With a ``phase``, the pod has ended, and its object stays."""
        del self.pods[pod.uid], self._server.pods[pod.namespace, pod.name]
        if phase:
            self._store(pod, phase)
        self._server.delete_requests(lambda each: not phase and each["spec"]["podUID"] == pod.uid)

    def restart(self, node: str) -> None:
        """A kubelet keeps its keys, requests and denials only in memory."""
        for pod in (each for each in self.pods.values() if each.node == node):
            pod.issued, pod.denial, pod.chain_at = "", {}, inf
            self._ask(pod)

    def tick(self) -> None:
        now = self._server.wall()
        for pod in (each for each in self.pods.values() if each.chain_at <= now):
            pod.chain, pod.chain_at = pod.issued, inf
        self._server.clean_up()  # it may crash a kubelet; after skipped hours, the writes above were due long before
        for pod in self.pods.values():
            if pod.roots_at <= now:
                pod.roots, pod.roots_at = self.roots or pod.roots, inf
            if pod.ask_at <= now:
                self._ask(pod)
            if not pod.runs and pod.issued and self.roots:
                pod.chain, pod.roots = pod.issued, self.roots
                self._store(pod, "Running")

    def _hear(self, kind: str, document: Document) -> None:
        if kind.startswith("bundle"):
            for pod in (each for each in self.running if each.roots != self.roots):
                pod.roots_at = min(pod.roots_at, self._after(self._server.wall(), WRITE_DELAY))
            return
        pod, verdict = self.pods.get(document["spec"]["podUID"]), verdict_of(document)
        if kind == "ADDED" or pod is None or pod.request != document["metadata"]["name"]:
            return
        pod.request = ""
        if kind == "DELETED" and self._server.release == 34 and not pod.issued:
            self.crashes += 1
            self.restart(pod.node)
        elif kind == "DELETED":
            pod.ask_at = 0.0
        elif verdict["type"] == "Issued":
            pod.issued = document["status"]["certificateChain"]
            pod.ask_at = self._after(seconds_of(document["status"]["beginRefreshAt"]), REFRESH_DELAY)
            pod.chain_at = min(pod.chain_at, self._after(self._server.wall(), WRITE_DELAY)) if pod.runs else inf
        else:
            pod.denial = verdict

    def _after(self, time: float, at_most: float) -> float:
        """Return a later time, often at one of the limits."""
        return time + min(1.0, max(0.0, self._chance.uniform(-0.2, 1.3))) * (at_most - TICK)

    def _ask(self, pod: Pod) -> None:
        spec = {
            "signerName": SIGNER,
            "podName": pod.name,
            "podUID": pod.uid,
            "serviceAccountName": pod.account,
            "serviceAccountUID": self._server.uid,
            "nodeName": pod.node,
            "nodeUID": self._server.uid,
            "maxExpirationSeconds": pod.lifetime,
            **{name: base64.b64encode(value).decode() for name, value in self._new_key(pod).items()},
            **({"unverifiedUserAnnotations": dict(pod.annotations)} if pod.annotations else {}),
            **pod.lies,
        }
        pod.request, pod.ask_at = self._server.add_request(pod.namespace, spec), inf

    def _new_key(self, pod: Pod) -> dict[str, bytes]:
        digest = hashes.SHA256()
        if pod.key_type == "ED25519":
            key, digest, scheme = ed25519.Ed25519PrivateKey.from_private_bytes(self._entropy.bytes(32)), None, ()
        elif pod.key_type == "RSA4096":
            key, scheme = self._entropy.private_key("rsa", 4096), (padding.PSS(padding.MGF1(digest), 32), digest)
        else:
            key, scheme = self._entropy.private_key("ec", int(pod.key_type[-3:])), (ec.ECDSA(digest),)
        if (pod.kubelet or self._server.release) >= 36:
            csr = x509.CertificateSigningRequestBuilder().subject_name(x509.Name([])).sign(key, digest)
            return {"stubPKCS10Request": csr.public_bytes(Encoding.DER)}
        public = key.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
        return {"pkixPublicKey": public, "proofOfPossession": key.sign(pod.uid.encode(), *scheme)}

    def _store(self, pod: Pod, phase: str) -> None:
        metadata: Document = {"name": pod.name, "namespace": pod.namespace, "uid": pod.uid}
        if pod.deployment:
            owner = {"apiVersion": "apps/v1", "kind": "ReplicaSet", "name": f"{pod.deployment}-{_TEMPLATE}"}
            metadata["ownerReferences"] = [owner | {"uid": self._server.uid, "controller": True}]
            metadata["labels"] = {"pod-template-hash": _TEMPLATE}
        leaf = {"signerName": SIGNER, "keyType": pod.key_type, "credentialBundlePath": "identity.pem"}
        roots = {"signerName": SIGNER, "labelSelector": {}, "path": "roots.pem"}
        self._server.pods[pod.namespace, pod.name] = {
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": metadata,
            "spec": {
                "serviceAccountName": pod.account,
                "nodeName": pod.node,
                "containers": [{"name": "main"}],
                "volumes": [
                    {"name": "leaf", "projected": {"sources": [{"podCertificate": leaf}]}},
                    {"name": "roots", "projected": {"sources": [{"clusterTrustBundle": roots}]}},
                ],
            },
            "status": {"phase": phase},
        }
