"""Types of the documents in ``pods``. ``scripts/manual`` writes this file; do not edit it."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NotRequired, TypedDict


class Delivered(TypedDict):
    """A leaf that Kubernetes has accepted for a pod."""

    UID: str
    SerialNumber: str


class HeldPods(TypedDict):
    """The pods of one cluster that count as holders."""

    Pods: dict[str, list[str]]
    Behind: bool


class PodRequest(TypedDict):
    """A pod and its key: either in a CSR, or with a proof."""

    Namespace: str
    Name: str
    UID: str
    Service: str
    Workload: NotRequired[str | None]
    Leaves: NotRequired[int | None]
    TTL: NotRequired[str | None]
    CSR: NotRequired[str | None]
    PublicKey: NotRequired[str | None]
    Proof: NotRequired[str | None]


class PodsReport(TypedDict):
    """News of the pods of one cluster."""

    Cluster: str
    Gone: NotRequired[Sequence[str] | None]
    Delivered: NotRequired[Sequence[Delivered] | None]


class PodsRequest(TypedDict):
    """Pods of one cluster that want leaves."""

    Cluster: str
    Pods: Sequence[PodRequest]
    ClusterName: NotRequired[str | None]
    RefreshAfter: NotRequired[str | None]
