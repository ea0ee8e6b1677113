"""Load the recordings of a real Consul 1.8.7: requests, configuration files, commands, and longer runs."""

from __future__ import annotations

import json
from collections.abc import Mapping
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Any

DATA = Path(__file__).parent / "data"
Recording = dict[str, Any]


def _load(*patterns: str) -> dict[str, Recording]:
    paths = sorted({path for pattern in patterns for path in DATA.glob(pattern)})
    return {each["name"]: each for path in paths for each in map(json.loads, path.read_text().splitlines())}


REQUESTS = _load("c0?.jsonl")
FILES = _load("files.jsonl")
COMMANDS = _load("commands.jsonl")
RUNS = _load("runs.jsonl")

# Recordings that are not replayed here: name pattern -> reason.
OUT_OF_SCOPE: Mapping[str, str] = {
    "c08-*-acl-*": "are replayed in tests/contract/consul/acl_commands_test.py, against a server with ACLs enabled",
    "c08-snapshot-*": "are replayed in tests/features/backups/commands_test.py, against a server that sends archives",
    "c08-connect-envoy-bootstrap": "needs the service catalog of a local agent, which caserver does not have",
    "c08-connect-proxy-register": "registers a service, and caserver has no service catalog",
    "c04-config-after-prune": "shows a configuration that caserver refuses: SkipValidate",
    "c05-restart-after-garbage-key-config": "shows a configuration that caserver refuses: an unreadable key",
    "c08-get-config-extra-arg": "has an argument without a meaning, of which caserver warns",
    "c08-connect-proxy": "runs Consul's built-in proxy; its requests to the server are recorded separately",
    "c08-connect-expose-none": "runs Consul's built-in proxy, which sends the server no request",
}


def out_of_scope(name: str) -> str | None:
    """Return the reason to skip a recording, or None."""
    return next((reason for pattern, reason in OUT_OF_SCOPE.items() if fnmatchcase(name, pattern)), None)


def in_scope(recordings: Mapping[str, Recording]) -> list[str]:
    """Return the names of the recordings to replay, sorted."""
    return sorted(name for name in recordings if out_of_scope(name) is None)
