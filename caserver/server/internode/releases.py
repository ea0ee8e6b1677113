"""The release that each server announces to its peers, with the highest cluster level that it knows."""

from __future__ import annotations

from msgspec import Struct

from caserver.common.environment import release

UNKNOWN = "unknown"  # in the place of a version


class Release(Struct, frozen=True):
    """The program of one server, as it announced itself."""

    version: str
    level: int  # the highest that it knows
    conflict: str = ""  # why it cannot work with this server, with both versions and the remedy


def both_releases(peer: str, version: str | None) -> str:
    """Return the beginning of every message about two servers that do not understand each other."""
    return f"{peer} runs caserver {version or UNKNOWN}, this server runs {release()}"
