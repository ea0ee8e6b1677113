"""Remembers the shared settings of a server's last start in its data directory.

Servers compare these settings with each other. That cannot show a change on a single server, or on all servers at once.
"""

from __future__ import annotations

from pathlib import Path

import msgspec
import structlog
from msgspec.structs import replace

from caserver.server.config.agent_config import AgentConfig, is_datacenter
from caserver.server.config.comparisons import OwnSettings, shared_values
from caserver.server.node.conditions import Renaming
from caserver.server.raft.storage.data_dir import cluster_of
from caserver.server.raft.storage.disk import replace_file
from caserver.server.state.stored.model import Effective

FILE = "last-start.json"
_UNDO_WITHIN = Effective().leaf_ttl  # seconds; afterwards, services have usually got used to the other IDs

_log = structlog.get_logger("caserver.agent")


class LastStart(msgspec.Struct, frozen=True):
    """The content of the file."""

    datacenter: str
    shared: dict[str, str] = {}  # as ``shared_values`` returns them; a backup has none
    renaming: Renaming | None = None


def last_start(data_dir: Path | None) -> LastStart | None:
    """Return the record of the last start; None if there is no readable one, or no CA that it could concern."""
    if data_dir is None or cluster_of(data_dir) is None:
        return None
    try:
        last = msgspec.json.decode((data_dir / FILE).read_bytes(), type=LastStart)
    except FileNotFoundError:
        return None
    except (OSError, msgspec.DecodeError, UnicodeDecodeError) as exc:
        _log.warning("the settings of the last start are unknown", path=str(data_dir / FILE), error=str(exc))
        return None
    return last if is_datacenter(last.datacenter) else None


def with_last_datacenter(config: AgentConfig, last: LastStart | None) -> AgentConfig:
    """Keep the datacenter of the last start, unless the settings name one. So a lost line changes no SPIFFE ID."""
    return config if last is None or config.names_datacenter else replace(config, datacenter=last.datacenter)


def note_start(config: AgentConfig, last: LastStart | None, now: int) -> Renaming | None:
    """Log each shared setting that has changed, and record this start. Return the latest change of the datacenter."""
    shared = shared_values(OwnSettings(config))
    renaming = None
    if last is not None:
        for key, former in (
            shared_values(OwnSettings(replace(config, datacenter=last.datacenter))) | last.shared
        ).items():
            if shared.get(key, former) != former:
                _log.warning(f"{key}: changed from {former} to {shared[key]} since the last start")
        renaming = _renaming(last, config.datacenter, now)
    if config.data_dir is not None and (start := LastStart(config.datacenter, shared, renaming)) != last:
        record(config.data_dir, start)
    return renaming


def _renaming(last: LastStart, datacenter: str, now: int) -> Renaming | None:
    if datacenter == last.datacenter:
        return last.renaming
    earlier = last.renaming
    is_undone = earlier is not None and earlier.former == datacenter and now - earlier.at < _UNDO_WITHIN
    return None if is_undone else Renaming(last.datacenter, now)


def record(data_dir: Path, start: LastStart) -> None:
    """Write the file. A failure is only logged, because a server with a full disk must still start."""
    try:
        replace_file(data_dir, FILE, msgspec.json.encode(start) + b"\n")
    except OSError as exc:
        _log.warning("the settings of this start cannot be recorded", path=str(data_dir / FILE), error=exc.strerror)
