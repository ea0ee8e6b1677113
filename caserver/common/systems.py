"""Detects the operating system, and refuses features that need another system."""

from __future__ import annotations

import os
import sys

from caserver.commands import System


class WrongSystem(Exception):
    """A feature does not work on this operating system."""


def runs_on(system: System) -> bool:
    """Return whether this machine is such a system, and its Python has the functions of that system."""
    if system is System.LINUX:
        return sys.platform == "linux" and hasattr(os, "O_PATH") and hasattr(os, "sched_getaffinity")
    return system is System.ANY or (sys.platform != "win32" and hasattr(os, "geteuid"))


def require(system: System, feature: str, error: type[Exception] = WrongSystem) -> None:
    """Raise ``error`` unless this machine is such a system."""
    if not runs_on(system):
        raise error(f"{feature} needs {system.value}")
