"""Types of the documents in ``effect_report``. ``scripts/manual`` writes this file; do not edit it."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NotRequired, TypedDict


class Report(TypedDict):
    """The services of a holder whose state has changed. The others keep their last report."""

    Reporter: str
    Services: Sequence[ServiceReport]
    IsLast: NotRequired[bool | None]
    IsTransient: NotRequired[bool | None]
    Run: NotRequired[str | None]
    Configured: NotRequired[Sequence[str] | None]
    ShutsDown: NotRequired[bool | None]


class ServiceReport(TypedDict):
    """The identity that the programs of one service use. If they differ, it is the oldest one."""

    Service: str
    ExpiresAt: int
    Roots: Sequence[str]
    Path: Sequence[str]
    Confirmed: bool
    Obstacle: NotRequired[str | None]
    DueIn: NotRequired[int | None]
    ServesBundle: NotRequired[bool | None]
    Unchecked: NotRequired[bool | None]
    Trial: NotRequired[str | None]
    Verdict: NotRequired[str | None]
    Verified: NotRequired[bool | None]
    PortClosed: NotRequired[bool | None]
    OtherProtocol: NotRequired[bool | None]
    Secret: NotRequired[SlowestSecret | None]
    SelfReload: NotRequired[bool | None]
    OtherCAs: NotRequired[bool | None]
    PodsUnseen: NotRequired[bool | None]


class SlowestSecret(TypedDict):
    """The Secret of Kubernetes that decides the report on a service, and its pod that decides."""

    Name: str
    Pod: NotRequired[str | None]
    Workload: NotRequired[str | None]
    IsAbandoned: NotRequired[bool | None]
