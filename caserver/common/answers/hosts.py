"""Types of the documents in ``hosts``. ``scripts/manual`` writes this file; do not edit it."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, NotRequired, TypedDict

if TYPE_CHECKING:
    from caserver.common.answers import ca, holders


class BarAnswer(TypedDict):
    """Machine or subject whose JWTs are refused, or the barred name of a host."""

    ID: str
    Name: str
    Principal: PrincipalAnswer
    BarTime: str
    ReadmitTime: NotRequired[str]
    IsName: NotRequired[bool]


class BarRequest(TypedDict):
    """Bars a machine that is no host, a subject, or the name of a former host."""

    AuthMethod: NotRequired[str | None]
    Value: NotRequired[str | None]
    HostName: NotRequired[str | None]


class HostAnswer(TypedDict):
    """Host that gets tokens for its services."""

    ID: str
    Name: NotRequired[str]
    JoinToken: NotRequired[str]
    Join: NotRequired[str]
    ServerNames: NotRequired[list[str]]
    Description: str
    Services: list[str]
    DNSNames: NotRequired[list[str]]
    IPAddresses: NotRequired[list[str]]
    Joined: bool
    ExpirationTime: NotRequired[str]
    CreateTime: str
    LastProofTime: NotRequired[str]
    Uses: NotRequired[int]
    JoinedWith: NotRequired[str]
    Principal: NotRequired[PrincipalAnswer]
    KeptUntil: NotRequired[str]
    Machines: NotRequired[list[Machine]]
    CreateIndex: int
    ModifyIndex: int
    Warnings: NotRequired[list[str]]
    WarningCodes: NotRequired[list[ca.Coded]]
    LastContact: NotRequired[str]
    Presence: NotRequired[str]
    AwaySince: NotRequired[str]
    WithoutReload: NotRequired[list[str]]
    RunsOnce: NotRequired[bool]
    IsOverdue: NotRequired[bool]
    LacksLeaf: NotRequired[bool]
    Ephemeral: NotRequired[bool]
    Problems: NotRequired[list[holders.Straggler]]
    Unverified: NotRequired[list[str]]
    Confirmed: NotRequired[list[str]]
    Written: NotRequired[list[str]]
    SettledAt: NotRequired[dict[str, str | None]]


class HostChange(TypedDict):
    """Changes a host or a join token; absent members stay."""

    Services: NotRequired[Sequence[str] | None]
    Name: NotRequired[str | None]
    Description: NotRequired[str | None]
    DNSNames: NotRequired[Sequence[str] | None]
    IPAddresses: NotRequired[Sequence[str] | None]
    Shared: NotRequired[bool | None]


class HostsStatus(TypedDict):
    """Numbers of hosts, and the first of them: failing ones, those at risk, with a shared key, away, then by name."""

    Time: str
    Joined: int
    JoinTokens: int
    Shared: int
    Silent: int
    MissingSinceRestore: int
    Doubt: str
    Failing: int
    Away: int
    Vanished: int
    Gone: int
    Unknown: int
    RunOnce: int
    Matched: int
    Hosts: list[HostAnswer]


class InvitationAnswer(TypedDict):
    """Host that has joined, or that has a new join token."""

    Changed: bool
    Host: HostAnswer


class InvitationRequest(TypedDict):
    """Declares a host. An absent member means none, also for a host that has joined."""

    Services: NotRequired[Sequence[str] | None]
    Description: NotRequired[str | None]
    TTL: NotRequired[str | float | None]
    DNSNames: NotRequired[Sequence[str] | None]
    IPAddresses: NotRequired[Sequence[str] | None]
    Shared: NotRequired[bool | None]


class JoinTokenRequest(TypedDict):
    """Creates a join token."""

    Services: NotRequired[Sequence[str] | None]
    Description: NotRequired[str | None]
    TTL: NotRequired[str | float | None]
    HostName: NotRequired[str | None]
    Uses: NotRequired[int | None]
    DNSNames: NotRequired[Sequence[str] | None]
    IPAddresses: NotRequired[Sequence[str] | None]
    Shared: NotRequired[bool | None]


class Machine(TypedDict):
    """Machine that uses the key of a host."""

    Address: str
    Label: str
    Release: str
    LastProofTime: str


class MachineStringAnswer(TypedDict):
    """Machine string of an auth method, with the addresses and the CAs of the servers. It has no secret."""

    AuthMethod: str
    Join: str
    ServerNames: list[str]
    Warnings: list[str]
    WarningCodes: list[ca.Coded]


class PrincipalAnswer(TypedDict):
    """Machine or subject, as the JWTs of its platform name it."""

    Issuer: str
    Claim: str
    Value: str
