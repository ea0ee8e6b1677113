"""The commands about revocations, and about the holders that they wait for."""

from __future__ import annotations

from typing import ClassVar

from msgspec import field

from caserver.server.state.stored.command import BaseCommand
from caserver.server.state.stored.holders import Exemption, JobUpdate, LastFailure, StrandedLeaf
from caserver.server.state.stored.level_numbers import PRESENCE_LEVEL
from caserver.server.state.stored.model import Index, RootID, Stolen


class BeginRevocation(BaseCommand, frozen=True):
    """Stop new leaves for a thief, and announce the roots that must go. A host or token is deleted in the same step."""

    level: ClassVar[int] = 3

    request_id: str
    at: int
    expect_index: Index  # of the roots
    stolen: Stolen
    root_ids: tuple[RootID, ...]


class EndRevocation(BaseCommand, frozen=True):
    """Close the latest revocation: its holders have confirmed the withdrawal, or the operator has skipped them."""

    level: ClassVar[int] = 4

    at: int


class BeginSteeredRevocation(BeginRevocation, frozen=True):
    """Begin a revocation that the leader finishes."""

    level: ClassVar[int] = PRESENCE_LEVEL

    update: JobUpdate = field(name="steering")


class SteerRevocation(BaseCommand, frozen=True):
    """Let the leader finish the unfinished revocation, or put it on hold."""

    level: ClassVar[int] = PRESENCE_LEVEL

    request_id: str
    at: int
    update: JobUpdate = field(name="steering")


class ExpectRepetition(BaseCommand, frozen=True):
    """Note that the caller of a blocked revocation has given up, or has come back."""

    level: ClassVar[int] = PRESENCE_LEVEL

    request_id: str
    at: int
    is_expected: bool


class DismissProcesses(BaseCommand, frozen=True):
    """Declare processes of holders gone."""

    level: ClassVar[int] = PRESENCE_LEVEL

    request_id: str
    at: int
    title: str  # for the audit trail
    exemption: Exemption = field(name="excusal")
    until: int


class EndExcusals(BaseCommand, frozen=True):
    """End the skips and dismissals of processes that have called again. Those after ``exemption.at`` stay."""

    level: ClassVar[int] = PRESENCE_LEVEL

    at: int
    exemption: Exemption = field(name="excusal")


class KeepStranded(BaseCommand, frozen=True):
    """Remember holders before the withdrawal of their root. A repetition changes nothing."""

    level: ClassVar[int] = PRESENCE_LEVEL

    at: int
    leaves: tuple[StrandedLeaf, ...]


class KeepFailures(BaseCommand, frozen=True):
    """Remember the failures of agents, and forget those that have ended."""

    level: ClassVar[int] = PRESENCE_LEVEL

    at: int
    changes: tuple[tuple[str, LastFailure | None], ...]  # entries of ``CAState.failures``; None removes one


RevocationCommand = BeginRevocation | BeginSteeredRevocation | SteerRevocation | ExpectRepetition | EndRevocation
HolderCommand = DismissProcesses | EndExcusals | KeepStranded | KeepFailures
