"""Types of the documents in ``ca_status``. ``scripts/manual`` writes this file; do not edit it."""

from __future__ import annotations

from typing import TYPE_CHECKING, TypedDict

if TYPE_CHECKING:
    from caserver.common.answers import holders


class BackupStatus(TypedDict):
    """The automatic backups of the server that answers."""

    Enabled: bool
    LastAt: str | None


class CAStatus(TypedDict):
    """Roots, number of leaves, and the rotation in progress."""

    Datacenter: str
    Node: str
    Leader: str
    Revision: str
    TrustDomain: str
    Services: int
    Leaves: int
    Truncated: bool
    DeniedServices: list[str]
    Roots: list[RootStatus]
    CSRWaits: bool
    Revoking: bool
    Rotation: RotationStatus | None
    Indexes: Indexes
    Backups: BackupStatus
    Failing: int
    AtRisk: int
    Problems: list[holders.Straggler]


class Holder(TypedDict):
    """A host, token or address whose latest leaf of a service is under a former root."""

    Service: str
    Holder: str
    RootID: str
    ExpiresAt: str
    Reason: str
    Problem: str
    Remedy: str
    LastContact: str | None
    State: str


class Indexes(TypedDict):
    """Indexes of the last changes: only what has changed needs another look."""

    Roots: int
    Leaves: int


class LiveLeaves(TypedDict):
    """Some of the services with live leaves."""

    Total: int
    Matched: int
    Truncated: bool
    Leaves: list[ServiceStatus]
    Unknown: str
    Failing: int
    Problems: list[holders.Straggler]


class ProgressPoint(TypedDict):
    """Services that have moved until an instant."""

    At: str
    Moved: int


class RootStatus(TypedDict):
    """A root of the trust bundle and the leaves that depend on it."""

    ID: str
    Active: bool
    Provider: str
    Issuer: str
    NotAfter: str
    LiveLeaves: int
    LastLeafExpiresAt: str | None
    DistrustedAt: str | None
    RemovedAt: str | None
    KeptBecause: str
    ChainEndsAt: str | None


class RotationStatus(TypedDict):
    """Rotation until the last leaf under a former root expires."""

    FromRootID: str
    ToRootID: str
    CrossSigned: bool
    StartedAt: str
    Services: int
    Moved: int
    MovedAt: str
    LastLeafExpiresAt: str
    OldRootRemovedAt: str | None
    Progress: list[ProgressPoint]
    Stalled: str
    HoldersBehind: int
    Behind: list[Holder]
    Unknown: str


class ServiceStatus(TypedDict):
    """Live leaves of one service; root and times are those of its newest leaf, or of an old one that may be in use."""

    Service: str
    Leaves: int
    RootID: str
    IssuedAt: str
    RenewsAt: str
    ExpiresAt: str
    HoldersBehind: int
    Behind: list[Holder]
    HoldersUnknown: bool
    Failing: int
