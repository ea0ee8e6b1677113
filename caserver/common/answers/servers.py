"""Types of the documents in ``servers``. ``scripts/manual`` writes this file; do not edit it."""

from __future__ import annotations

from typing import TYPE_CHECKING, Literal, NotRequired, TypedDict

if TYPE_CHECKING:
    from caserver.common.answers import ca


class AuditEntries(TypedDict):
    """Recent changes and refusals, newest first."""

    Server: str
    Entries: list[AuditEntry]


class AuditEntry(TypedDict):
    """A change or a refusal."""

    At: str
    Token: str
    Source: str
    Permission: str
    Action: str
    Allowed: bool
    Summary: str
    Kind: str
    AuthMethod: str


class Autopilot(TypedDict):
    """Limits by which a server counts as healthy. No server is removed or promoted automatically."""

    CleanupDeadServers: bool
    LastContactThreshold: str
    MaxTrailingLogs: int
    MinQuorum: int
    ServerStabilizationTime: str
    RedundancyZoneTag: str
    DisableUpgradeMigration: bool
    UpgradeVersionTag: str
    CreateIndex: int
    ModifyIndex: int


class Check(TypedDict):
    """Health check of a node: whether it is linked."""

    Node: str
    CheckID: str
    Name: str
    Status: Literal["critical", "passing"]
    Notes: str
    Output: str
    ServiceID: str
    ServiceName: str
    ServiceTags: list[str]
    Type: str
    Definition: dict[str, str]
    CreateIndex: int
    ModifyIndex: int


class Degradation(TypedDict):
    """Known problem of a server."""

    Code: str
    Reason: str
    Subject: NotRequired[str]
    Command: NotRequired[str]


class Health(TypedDict):
    """Health of the cluster."""

    Healthy: bool
    FailureTolerance: int
    Servers: list[ServerHealth]
    Degraded: NotRequired[list[Degradation]]


class Keyring(TypedDict):
    """Cluster secrets by key ID."""

    Nodes: list[KeyringNode]
    Keys: list[KeyringKey]
    BeforeRemoval: list[str]
    BeforeRemovalCodes: list[ca.Coded]
    NextStep: str
    NextStepCode: ca.Coded | None
    NewKeys: list[str]
    HostsBehind: list[KeyringHost]
    OlderRoots: list[str]
    PartnersBehind: list[str]
    MachineMethods: list[str]


class KeyringHost(TypedDict):
    """A host that may lack the CA of HTTPS of the new secret."""

    ID: str
    Name: str
    Services: list[str]


class KeyringKey(TypedDict):
    """One key of the cluster secret, and whether it can be removed."""

    ID: str
    Seals: list[str]
    Removable: bool
    NeededBecause: list[str]


class KeyringNode(TypedDict):
    """Keys of the cluster secret that one server holds in memory and has stored with its data."""

    Node: str
    Announced: bool
    Keys: list[str]
    Stored: list[str]


class Live(TypedDict):
    """Answer of a running process."""

    Live: bool


class Member(TypedDict):
    """Server as a member of the cluster; the port is that of Raft."""

    Name: str
    Addr: str
    Port: int
    Tags: dict[str, str]
    Status: int
    ProtocolMin: int
    ProtocolMax: int
    ProtocolCur: int
    DelegateMin: int
    DelegateMax: int
    DelegateCur: int


class Node(TypedDict):
    """Server as a node of the catalog."""

    ID: str
    Node: str
    Address: str
    Datacenter: str
    TaggedAddresses: dict[str, str]
    Meta: dict[str, str]
    CreateIndex: int
    ModifyIndex: int


class PeerAdded(TypedDict):
    """Result of one attempt to add a server."""

    Servers: list[str]
    Progress: str
    ProgressCode: ca.Coded | None


class RaftConfiguration(TypedDict):
    """Servers of the Raft cluster."""

    Servers: list[RaftServer]
    Index: int


class RaftServer(TypedDict):
    """Server in the Raft configuration."""

    ID: str
    Node: str
    Address: str
    Leader: bool
    ProtocolVersion: str
    Voter: bool


class Readiness(TypedDict):
    """Whether a server can serve, and why it is degraded."""

    Ready: bool
    Degraded: list[Degradation]
    Expiring: list[ca.Expiry]


class ServerHealth(TypedDict):
    """Health of one server as the leader sees it."""

    ID: str
    Name: str
    Address: str
    SerfStatus: Literal["alive", "failed"]
    Version: str
    Leader: bool
    LastContact: str
    LastTerm: int
    LastIndex: int
    Healthy: bool
    Voter: bool
    StableSince: str
