"""Types of the documents in ``metrics``. ``scripts/manual`` writes this file; do not edit it."""

from __future__ import annotations

from typing import TypedDict


class Gauge(TypedDict):
    """Current value."""

    Name: str
    Value: float
    Labels: dict[str, str]


class Metrics(TypedDict):
    """Metrics of one server."""

    Timestamp: str
    Gauges: list[Gauge]
    Points: list[str]
    Counters: list[Sample]
    Samples: list[Sample]


class Sample(TypedDict):
    """Values counted or measured since the start."""

    Name: str
    Count: int
    Rate: float
    Sum: float
    Min: float
    Max: float
    Mean: float
    Stddev: float
    Labels: dict[str, str]
