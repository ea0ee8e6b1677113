"""Times as people and Consul read them."""

from __future__ import annotations

from datetime import UTC, datetime


def format_time(instant: datetime | float) -> str:
    """Format a UTC time, or seconds since the epoch, as ``2026-01-31T12:00:00Z``."""
    moment = instant if isinstance(instant, datetime) else datetime.fromtimestamp(instant, UTC)
    return f"{moment:%Y-%m-%dT%H:%M:%SZ}"
