"""The objects of Kubernetes, with the members that the signer reads. Each class fits every version of its object."""

from __future__ import annotations

import re
from datetime import datetime
from typing import Any

from msgspec import Raw, Struct, field

from caserver.common.text.times import format_time

GROUP = "certificates.k8s.io"
VERSIONS = ("v1", "v1beta1", "v1alpha1")  # newest first
REQUESTS, BUNDLES = "podcertificaterequests", "clustertrustbundles"
_WORKLOAD = re.compile(r"[a-z0-9]{1,63}/[a-z0-9][-a-z0-9.]{0,252}")
_VERDICTS = ("Issued", "Denied", "Failed")


class Shape(Struct, frozen=True, rename="camel"):
    """Base of the objects. Unknown members are ignored."""


class Owner(Shape, frozen=True):
    """Reference to the object that has created another one."""

    kind: str
    name: str
    controller: bool = False


class Metadata(Shape, frozen=True):
    """Metadata of an object, or of a list."""

    name: str = ""
    namespace: str = ""
    uid: str = ""
    resource_version: str = ""
    creation_timestamp: datetime | None = None
    labels: dict[str, str] = {}
    annotations: dict[str, str] = {}
    owner_references: tuple[Owner, ...] = ()
    continue_: str = field(name="continue", default="")


class Object(Shape, frozen=True):
    """Any object."""

    metadata: Metadata


class Page(Object, frozen=True):
    """One part of a list."""

    items: tuple[Raw, ...] | None = None


class Resources(Shape, frozen=True):
    """The resources of one version of a group."""

    resources: tuple[Metadata, ...] = ()


class Failure(Shape, frozen=True):
    """An error, as the body of an answer or in a watch."""

    message: str
    code: int = 0


class WatchEvent(Shape, frozen=True):
    """One line of a watch."""

    type: str
    object: Raw


class RequestSpec(Shape, frozen=True):
    """The wish of a kubelet. It has a CSR from Kubernetes 1.36 on, and a key with a proof before."""

    pod_name: str
    pod_uid: str = field(name="podUID")
    service_account_name: str
    node_name: str
    max_expiration_seconds: int = 86400
    csr: bytes | None = field(name="stubPKCS10Request", default=None)  # DER
    pkix_public_key: bytes | None = None
    proof_of_possession: bytes | None = None
    unverified_user_annotations: dict[str, str] | None = None

    @property
    def has_key(self) -> bool:
        """Whether this version of the API shows the key. ``v1`` has no member for the key of a kubelet 1.35."""
        return bool(self.csr or self.pkix_public_key)


class Condition(Shape, frozen=True):
    """One fact in a status."""

    type: str


class RequestStatus(Shape, frozen=True):
    """The answer of a signer."""

    conditions: tuple[Condition, ...] | None = None
    certificate_chain: str = ""


class Request(Object, frozen=True):
    """A PodCertificateRequest."""

    spec: RequestSpec
    status: RequestStatus = RequestStatus()

    @property
    def is_open(self) -> bool:
        """Whether no signer has answered."""
        return not any(each.type in _VERDICTS for each in self.status.conditions or ())

    @property
    def title(self) -> str:
        """Namespace and name of the pod."""
        return f"{self.metadata.namespace}/{self.spec.pod_name}"


class PodSpec(Shape, frozen=True):
    """Account, node and volumes of a pod."""

    service_account_name: str = ""
    node_name: str = ""
    volumes: tuple[dict[str, Any], ...] = ()


class PodStatus(Shape, frozen=True):
    """How far a pod is."""

    phase: str = "Pending"


class Owned(Object, frozen=True):
    """An object that a controller may have created."""

    @property
    def workload(self) -> str:
        """The controller that an operator knows, such as ``deployment/web``; empty if there is none."""
        owner = next((each for each in self.metadata.owner_references if each.controller), None)
        if owner is None:
            return ""
        found, suffix = f"{owner.kind.lower()}/{owner.name}", f"-{self.metadata.labels.get('pod-template-hash')}"
        if owner.kind == "ReplicaSet" and owner.name.endswith(suffix):
            found = f"deployment/{owner.name.removesuffix(suffix)}"
        return found if _WORKLOAD.fullmatch(found) else ""  # the author of a pod can name any owner


class Pod(Owned, frozen=True):
    """A pod."""

    spec: PodSpec
    status: PodStatus = PodStatus()

    def projections(self, signer_name: str) -> int:
        """Return the number of leaves that the pod wants from a signer."""
        sources = (each for volume in self.spec.volumes for each in volume.get("projected", {}).get("sources") or ())
        return sum(each.get("podCertificate", {}).get("signerName") == signer_name for each in sources)


class BundleSpec(Shape, frozen=True):
    """Roots in PEM."""

    trust_bundle: str = ""


class Bundle(Object, frozen=True):
    """A ClusterTrustBundle."""

    spec: BundleSpec


def stamp(seconds: float) -> str:
    """Return epoch seconds as Kubernetes writes them."""
    return format_time(int(seconds))


def verdict(kind: str, reason: str, message: str, at: float) -> dict[str, Any]:
    """Return the status of a request with its final condition."""
    condition = {"type": kind, "status": "True", "reason": reason, "message": message, "lastTransitionTime": stamp(at)}
    return {"conditions": [condition]}


def pod_event(request: Request, name: str, message: str, at: float) -> dict[str, Any]:
    """Return a warning that ``kubectl describe pod`` shows."""
    namespace, spec = request.metadata.namespace, request.spec
    return {
        "apiVersion": "v1",
        "kind": "Event",
        "metadata": {"name": name, "namespace": namespace},
        "involvedObject": {
            "apiVersion": "v1",
            "kind": "Pod",
            "namespace": namespace,
            "name": spec.pod_name,
            "uid": spec.pod_uid,
        },
        "type": "Warning",
        "reason": "CertificateWaits",
        "message": message,
        "source": {"component": "caserver-signer"},
        "firstTimestamp": stamp(at),
        "lastTimestamp": stamp(at),
        "count": 1,
    }
