"""Types of the documents in ``revocation``. ``scripts/manual`` writes this file; do not edit it."""

from __future__ import annotations

from typing import TYPE_CHECKING, NotRequired, TypedDict

if TYPE_CHECKING:
    from caserver.common.answers import ca, holders


class RevocationStatus(TypedDict):
    """How far the latest revocation is, or the plan of one."""

    Stolen: list[str]
    RootIDs: list[str]
    Steps: list[str]
    Warnings: list[str]
    ValidUntil: str | None
    MayWithdraw: bool
    ReissueSeconds: int
    HoldersBehind: int
    Behind: list[holders.Straggler]
    Unknown: str
    PodSeconds: int
    PodAdvice: list[str]
    StolenCodes: list[ca.Coded]
    StepCodes: list[ca.Coded]
    WarningCodes: list[ca.Coded]
    PodAdviceCodes: list[ca.Coded]
    Step: NotRequired[str]
    Confirmed: NotRequired[int]
    Unchecked: NotRequired[int]
    Written: NotRequired[int]
    Unable: NotRequired[int]
    UnablePartners: NotRequired[list[str]]
    Moving: NotRequired[int]
    DueSeconds: NotRequired[int]
    Undelivered: NotRequired[list[str]]
    Finishes: NotRequired[bool]
    OnHold: NotRequired[bool]
    SettleSeconds: NotRequired[float | None]
    Fault: NotRequired[str]
    Waits: NotRequired[list[RevocationWait]]
    Blockers: NotRequired[holders.Blockers]
    Skipped: NotRequired[holders.HolderGroup]
    Unverified: NotRequired[holders.HolderGroup]
    CutOff: NotRequired[holders.HolderGroup]
    Verified: NotRequired[int]
    Gone: NotRequired[int]
    IsRepetition: NotRequired[bool]


class RevocationWait(TypedDict):
    """A time that must pass before the next step."""

    Cause: str
    Seconds: int
    Text: str
