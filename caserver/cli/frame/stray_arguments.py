"""The stray arguments of which a released spelling only warns, because scripts pass them, as in `-stale true`."""

from __future__ import annotations

from collections.abc import Sequence

# Last words of the commands for which any stray argument is harmless.
_HARMLESS = {
    "get-config",
    "info",
    "keygen",
    "list",
    "list-peers",
    "members",
    "read",
    "reload",
    "roots",
    "status",
    "version",
}


def are_harmless(spelling: str, arguments: Sequence[str]) -> bool:
    """Return whether a command that takes only flags may ignore these arguments."""
    return spelling.rpartition(" ")[2] in _HARMLESS or set(arguments) == {"true"}  # `-local true`
