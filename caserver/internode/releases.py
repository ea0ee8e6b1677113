"""Releases and cluster levels.

A *level* fixes the bytes of commands, states and messages, and the behaviour of ``apply``. A release knows every level up
to its highest one, and works at the level of its cluster. So servers of two releases can run together.
"""

from __future__ import annotations

from msgspec import Struct

from caserver.environment import release

FIRST_LEVEL = 1
HIGHEST_LEVEL = 4  # that this release knows
UNKNOWN = "unknown"  # in the place of a version


class Release(Struct, frozen=True):
    """The program of one server, as it announced itself."""

    version: str
    level: int  # the highest that it knows
    conflict: str = ""  # why it cannot work with this server, with both versions and the remedy


def both_releases(peer: str, version: str | None) -> str:
    """Return the beginning of every message about two servers that do not understand each other."""
    return f"{peer} runs caserver {version or UNKNOWN}, this server runs {release()}"
