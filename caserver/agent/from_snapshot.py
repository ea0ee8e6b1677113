"""``agent -restore``: begins the log of a new cluster with the state of a snapshot.

Every server writes the same first state into its empty directory before it starts. So the cluster is never without its CA,
and servers that were given another file, or none, have another generation and cannot take part.
"""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

import structlog

from caserver.agent.own_secret import SECRET_FILE, known_keyring
from caserver.config.agent_config import AgentConfig
from caserver.errors import InvalidArchive, InvalidConfig
from caserver.internode.keyring import Keyring
from caserver.internode.releases import HIGHEST_LEVEL
from caserver.node.archive import ARCHIVE_MAX
from caserver.node.snapshots import Verified, verify
from caserver.pki.certificates import format_time
from caserver.raft.storage import recovery
from caserver.raft.storage.disk import PosixDisk
from caserver.state.codec import encode_state
from caserver.state.model import CAState
from caserver.state.restore_apply import restored_state
from caserver.state.restore_report import UNKNOWN_PAST

_log = structlog.get_logger("caserver.agent")


def begin_from_snapshot(config: AgentConfig, file: Path) -> dict[str, object] | None:
    """Write the state in ``file`` into the data directory, unless that has data; then the file is not even read.

    Return the fields for the audit trail; None if nothing was restored.
    """
    if config.data_dir is None or config.dev:
        raise InvalidConfig("-restore needs a server with a data_dir; remove -dev")
    keyring = known_keyring(config)
    if keyring is None:
        raise InvalidConfig(
            "-restore needs the secret of the cluster that saved the snapshot: set cluster_secret. "
            f"A single server had it in the file {SECRET_FILE} in its data_dir"
        )
    with closing(PosixDisk(config.data_dir)) as disk:
        if config.rejoin or not recovery.is_new(disk, keyring):
            reason = "the server rejoins a cluster" if config.rejoin else "the data directory has data"
            _log.warning("ignored -restore", reason=f"{reason}; remove the flag")
            return None
        snapshot = _read(file, keyring)
        # No clock and no name of a file: all servers must compute the same bytes.
        state = restored_state(CAState(raised_to=HIGHEST_LEVEL), snapshot.state, 0)
        names = {config.node_name, *config.peers}
        recovery.begin(disk, encode_state(state), state.cluster_id, keyring=keyring, node=config.node_name, names=names)
    saved_at = snapshot.meta.saved_at
    fields: dict[str, object] = {
        "file": str(file),
        "saved": saved_at and format_time(saved_at),
        "trust_domain": state.trust_domain,
        "roots": ", ".join(root.id for root in state.roots),
    }
    _log.warning(f"restored a snapshot into a new cluster; {UNKNOWN_PAST}", **fields)
    return fields


def _read(file: Path, keyring: Keyring) -> Verified:
    try:
        with file.open("rb") as source:
            data = source.read(ARCHIVE_MAX + 1)
        if len(data) > ARCHIVE_MAX:
            raise InvalidConfig(f"-restore={file}: a snapshot has at most {ARCHIVE_MAX >> 20} MiB; name another file")
        return verify(data, keyring)
    except OSError as exc:
        raise InvalidConfig(f"-restore={file}: {exc.strerror}; name a snapshot that this user can read") from exc
    except InvalidArchive as exc:
        raise InvalidConfig(f"-restore={file}: {exc.detail}") from exc
