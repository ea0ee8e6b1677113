"""Keys that an earlier release had. They stay valid."""

from __future__ import annotations

from collections.abc import Mapping

from caserver.common.text.fields import fold

RENAMED = {"limits.http_strangers_per_second": "limits.http_unauthenticated_per_second"}
# Read-only keys of a configuration for Vault. Answers have them, and clients write them back.
SOURCES = {"AddressSource": "VAULT_ADDR", "TokenSource": "VAULT_TOKEN"}


def without_sources(config: Mapping[str, object]) -> dict[str, object]:
    """Return a CA configuration without ``SOURCES``. One with another value stays, and is reported as unknown."""
    sources = [(fold(key), value) for key, value in SOURCES.items()]
    return {key: value for key, value in config.items() if (fold(key), value) not in sources}
