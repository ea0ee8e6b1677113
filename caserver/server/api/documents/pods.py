"""JSON bodies and answers between the servers and a signer for the pods of Kubernetes."""

from __future__ import annotations

from datetime import datetime
from typing import Annotated, Any

from msgspec import Meta

from caserver.server.api.documents.ca import PEM, REF, SIGN_MAX, Document, Duration

REPORT_MAX = 1000  # pods, and leaves, in one request
CLUSTER_MAX = 128  # characters
# Plans put these names into commands, so they have only the characters that Kubernetes allows.
_NAME = r"[a-z0-9][-a-z0-9.]*"
_Name = Annotated[str, Meta(pattern=rf"^{_NAME}$(?!\n)", max_length=253)]
_UID = Annotated[str, Meta(pattern=r"^[0-9a-f][-0-9a-f]*$(?!\n)", max_length=64)]
_Serial = Annotated[str, Meta(pattern=r"^[0-9a-f]{2}(:[0-9a-f]{2}){0,19}$(?!\n)")]
_Cluster = Annotated[
    str, Meta(min_length=1, max_length=CLUSTER_MAX, description="The signers of one cluster share it.")
]


class PodRequest(Document, frozen=True):
    """A pod and its key: either in a CSR, or with a proof."""

    namespace: _Name
    name: _Name
    uid: _UID
    service: str
    workload: Annotated[str, Meta(pattern=rf"^([a-z0-9]+/{_NAME})?$(?!\n)", max_length=320)] = ""
    leaves: Annotated[int, Meta(ge=1, le=100, description="Number of leaves that the pod uses at a time.")] = 1
    ttl: Annotated[Duration, Meta(description="Shortens the lifetime of the leaf.")] = "0"
    csr: PEM = ""
    public_key: Annotated[bytes, Meta(max_length=2048, description="SubjectPublicKeyInfo")] = b""
    proof: Annotated[bytes, Meta(max_length=2048, description="Signature of the UID by that key.")] = b""


class PodsRequest(Document, frozen=True):
    """Pods of one cluster that want leaves."""

    cluster: _Cluster
    pods: Annotated[tuple[PodRequest, ...], Meta(min_length=1, max_length=SIGN_MAX)]
    cluster_name: Annotated[str, Meta(pattern=rf"^({_NAME})?$(?!\n)", max_length=63)] = ""
    refresh_after: Annotated[Duration, Meta(description="At most half of the lifetime counts.")] = "1h"


class PodLeaf(Document, frozen=True):
    """Leaf of a pod with its chain."""

    serial_number: str
    cert_pem: PEM
    refresh_at: Annotated[datetime, Meta(description="When the kubelet should ask for the next leaf.")]


_RESULTS = {"items": {"oneOf": [{"$ref": REF.format(name=name)} for name in ("PodLeaf", "NotSigned")]}}
PodResults = Annotated[list[Any], Meta(description="One result for each pod, in order.", extra_json_schema=_RESULTS)]


class HeldPods(Document, frozen=True):
    """The pods of one cluster that count as holders."""

    pods: Annotated[dict[str, list[str]], Meta(description="UIDs by namespace.")]
    behind: Annotated[bool, Meta(description="Whether one of them has a leaf under a former root.")]


class Delivered(Document, frozen=True):
    """A leaf that Kubernetes has accepted for a pod."""

    uid: _UID
    serial_number: _Serial


class PodsReport(Document, frozen=True):
    """News of the pods of one cluster."""

    cluster: _Cluster
    gone: Annotated[tuple[_UID, ...], Meta(max_length=REPORT_MAX)] = ()
    delivered: Annotated[tuple[Delivered, ...], Meta(max_length=REPORT_MAX)] = ()
