"""Requests for the health of one server, and for the findings of the leader."""

from __future__ import annotations

import msgspec

from caserver.common.problems import Details
from caserver.health.facts import Condition
from caserver.server.operations import former_health
from caserver.server.operations.request import (
    PEER_TIMEOUT,
    READ_TIMEOUT,
    STEP_TIMEOUT,
    Answer,
    Request,
    Writes,
    operation,
)


class ProblemsRead(Answer, frozen=True):
    """Code and reason of each problem that ``/v1/status/ready`` of one server shows."""

    problems: tuple[tuple[str, str], ...]
    seals_secret: bool | None = None  # it has the setting cluster_secret_seal; None: unknown
    details: tuple[Details, ...] | msgspec.UnsetType = msgspec.UNSET  # of each problem, from level 5 on


@operation(None, PEER_TIMEOUT, writes=Writes.NOTHING, anywhere=True, level=4)
class ReadProblems(Request[ProblemsRead], frozen=True):
    """Read the problems of a server."""


class ConditionRead(Answer, frozen=True):
    """One server by its own account."""

    condition: former_health.Condition
    # Only for a server of release 0.6.0 or later. Nothing is stored, so it needs no cluster level.
    complete: Condition | msgspec.UnsetType = msgspec.UNSET


@operation(None, STEP_TIMEOUT, writes=Writes.NOTHING, anywhere=True, level=5)
class ReadCondition(Request[ConditionRead], frozen=True):
    """Read the results of a server's trials."""

    tries: bool  # it first makes them anew
    names_methods: bool  # the caller may read the auth methods


class FindingsCounted(Answer, frozen=True):
    """Code, severity and number of the present findings."""

    counts: tuple[tuple[str, str, int], ...]


@operation(None, READ_TIMEOUT, writes=Writes.NOTHING, anywhere=True, level=5)
class CountFindings(Request[FindingsCounted], frozen=True):
    """Count the findings for the metric."""
