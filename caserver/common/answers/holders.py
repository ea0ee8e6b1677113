"""Types of the documents in ``holders``. ``scripts/manual`` writes this file; do not edit it."""

from __future__ import annotations

from typing import TypedDict


class Blockers(TypedDict):
    """The holders at which a revocation stops until an operator acts."""

    Total: int
    Vanished: int
    Named: list[Straggler]
    Skippable: int
    Unknown: str
    Unsure: int


class HolderGroup(TypedDict):
    """Some holders; one for each service."""

    Total: int
    Vanished: int
    Named: list[Straggler]


class Holders(TypedDict):
    """The holders, by whether they have the active root and a leaf under it in effect, and no withdrawn root."""

    Confirmed: int
    Written: int
    Unable: int
    UnablePartners: list[str]
    HoldersBehind: int
    Moving: int
    Failing: int
    AtRisk: int
    Holders: list[Straggler]
    Unattended: list[str]
    Unknown: str
    ReissueSeconds: int
    DueSeconds: int
    Revocation: RevocationWaits | None
    Blockers: Blockers
    Away: HolderGroup
    Unverified: HolderGroup
    CutOff: HolderGroup
    Verified: int
    Gone: int
    Awaited: int
    AwaitedAway: int
    PendingUntil: str | None
    States: StateCounts
    LostHosts: int
    Checked: HolderGroup
    KeepWorking: HolderGroup


class RevocationWaits(TypedDict):
    """What the revocation of a host would wait for now, apart from the time in which programs load their files."""

    Leaves: int
    ReissueSeconds: int
    FirstStepSeconds: int
    WaitsFor: str
    IsConfirmed: bool
    PartnerSeconds: int
    FilePartners: list[str]
    BetterLimit: int
    SecretSeconds: int


class StateCounts(TypedDict):
    """The holders by their states; one for each service."""

    Current: int
    Updating: int
    Failing: int
    Offline: int


class Straggler(TypedDict):
    """One holder of one service, with its state and the cause."""

    Service: str
    Holder: str
    Reason: str
    Problem: str
    Remedy: str
    IsFailing: bool
    IsBehind: bool
    LastContact: str | None
    DueAt: str | None
    HostID: str
    Risk: str
    BreaksAt: str | None
    IsAtRisk: bool
    Presence: str
    AwaySince: str | None
    LastFailure: str
    IsSkippable: bool
    IsSkipped: bool
    IsVanished: bool
    Partner: str
    Pod: str
    PendingUntil: str | None
    Command: str
    Commands: list[str]
    ID: str
    State: str
    IsChecked: bool
    IsFetchedOnce: bool
    LacksReload: bool
    LacksAgent: bool
    KeepsWorking: bool
    IsSecret: bool
