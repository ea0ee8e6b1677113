"""Types of the documents in ``effect_report``. ``scripts/manual`` writes this file; do not edit it."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NotRequired, TypedDict


class Report(TypedDict):
    """The services of a holder whose state has changed. The others keep their last report."""

    Reporter: str
    Services: Sequence[ServiceReport]
    IsLast: NotRequired[bool]
    IsTransient: NotRequired[bool]
    Run: NotRequired[str | None]
    Configured: NotRequired[Sequence[str] | None]
    ShutsDown: NotRequired[bool]


class ServiceReport(TypedDict):
    """The identity that the programs of one service use. If they differ, it is the oldest one."""

    Service: str
    ExpiresAt: int
    Roots: Sequence[str]
    Path: Sequence[str]
    Confirmed: bool
    Obstacle: NotRequired[str]
    DueIn: NotRequired[int]
    ServesBundle: NotRequired[bool]
    Unchecked: NotRequired[bool]
    Trial: NotRequired[str | None]
    Verdict: NotRequired[str]
    Verified: NotRequired[bool]
    PortClosed: NotRequired[bool]
    OtherProtocol: NotRequired[bool]
