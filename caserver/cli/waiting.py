"""Let a command wait, without an event loop."""

from __future__ import annotations

import time


def pause(seconds: float) -> None:
    """Block the command for so long."""
    time.sleep(seconds)
