"""``agent -restore``: begins the log of a new cluster with the state of a snapshot of caserver or Consul.

Every server writes the same first state into its empty directory before it starts. So the cluster is never without its CA,
and servers that were given another file, or none, have another generation and cannot take part.
"""

from __future__ import annotations

import json
import os
from collections.abc import Callable
from contextlib import closing
from functools import partial
from pathlib import Path

import structlog

from caserver.common.environment import Entropy
from caserver.common.file_types import exists
from caserver.common.text.times import format_time
from caserver.errors import InvalidArchive, InvalidConfig
from caserver.remedies import outside
from caserver.server.config.agent_config import AgentConfig
from caserver.server.daemon.backup_guard import OwnBackups, refuse_used_folder
from caserver.server.daemon.last_start import LastStart, record
from caserver.server.daemon.own_secret import SECRET_FILE, keyring_of, known_keyring
from caserver.server.imports.consul.records import Records
from caserver.server.imports.consul.takeover import Takeover
from caserver.server.keys.bundles import TakeoverKeys
from caserver.server.keys.keyring import Keyring
from caserver.server.keys.raft_keys import StorageKeys
from caserver.server.keys.sealed_values import SnapshotKeys
from caserver.server.node.archive import Meta, read
from caserver.server.node.snapshot_checks import SecretMissing, verified
from caserver.server.node.unpacking import open_snapshot
from caserver.server.providers.registry import config_formats
from caserver.server.raft.storage import recovery
from caserver.server.raft.storage.disk import PosixDisk
from caserver.server.raft.storage.file_names import FIRST_STATE
from caserver.server.state.machine.codec import encode_state
from caserver.server.state.machine.restore_apply import restored_state
from caserver.server.state.stored.level_numbers import HIGHEST_LEVEL
from caserver.server.state.stored.model import CAState
from caserver.server.state.views.restore_report import UNKNOWN_PAST

_LOGGED_MAX = 100  # things that are left out
_UNKNOWN_AT_CONSUL = "this cluster does not know Consul's leaves, nor any change in Consul after the snapshot"

_log = structlog.get_logger("caserver.agent")


def begin_from_folder(config: AgentConfig, backups: OwnBackups, entropy: Entropy) -> dict[str, object] | None:
    """Like ``begin_from_snapshot``, for the backup that ``init -restore`` has put into the data directory.

    The file is removed, so that it serves only one start.
    """
    if config.data_dir is None or not exists(file := config.data_dir / FIRST_STATE):
        return None
    fields = begin_from_snapshot(config, file, entropy, backups)
    file.unlink()
    return fields


def begin_from_snapshot(
    config: AgentConfig, file: Path, entropy: Entropy, backups: OwnBackups | None = None
) -> dict[str, object] | None:
    """Write the state in ``file`` into the data directory, unless that has data; then the file is not even read.

    Return the fields for the audit trail; None if nothing was restored. Contradicted if one of ``backups`` continues it.
    """
    if config.data_dir is None or config.dev:
        raise InvalidConfig("-restore needs a server with a data_dir; remove -dev")
    keyring, snapshot = known_keyring(config), None
    if keyring is None:  # a single server makes its secret, but only for a usable snapshot of Consul
        snapshot = _read(file, config, None)
        keyring = keyring_of(config, entropy)
    with closing(PosixDisk(config.data_dir)) as disk:
        if config.rejoin or not recovery.is_new(disk, StorageKeys(keyring)):
            reason = "the server rejoins a cluster" if config.rejoin else "the data directory has data"
            _log.warning("ignored -restore", reason=f"{reason}; remove the flag" if backups is None else reason)
            return None
        has_others = bool(config.peers.keys() - {config.node_name})
        if config.join_existing and has_others and not exists(file):  # in a pod, only a rollout removes the flag
            _log.warning(
                "ignored -restore", reason=f"there is no file {file}, so this server joins because of join_existing"
            )
            return None
        meta, datacenter, saved = snapshot or _read(file, config, keyring)
        # No clock and no name of a file: all servers must compute the same bytes.
        state = restored_state(CAState(raised_to=HIGHEST_LEVEL), saved(TakeoverKeys(keyring)), 0)
        refuse_used_folder(state, backups or {}, SnapshotKeys(keyring))
        names = {config.node_name, *config.peers}
        record(config.data_dir, LastStart(datacenter or config.datacenter))  # the new cluster continues the old one
        recovery.begin(
            disk, encode_state(state), state.cluster_id, keys=StorageKeys(keyring), node=config.node_name, names=names
        )
    fields: dict[str, object] = {
        "file": str(file),
        "saved": meta.saved_at and format_time(meta.saved_at),
        "trust_domain": state.trust_domain,
        "roots": ", ".join(root.id for root in state.roots),
    }
    _log.warning(
        f"restored a snapshot into a new cluster; {UNKNOWN_PAST if meta.seal else _UNKNOWN_AT_CONSUL}", **fields
    )
    return fields


def _read(
    file: Path, config: AgentConfig, keyring: Keyring | None
) -> tuple[Meta, str, Callable[[TakeoverKeys], CAState]]:
    """Verify a snapshot; return its description, its datacenter if that is known, and the function that gives its state."""
    records = Records()
    try:
        with open_snapshot(file) as source:
            meta, own = read(source, records.load)
        if not own:
            return meta, config.datacenter, _of_consul(meta, records, config)
        if keyring is None:
            raise InvalidConfig(
                "-restore needs the secret of the cluster that saved the snapshot: set cluster_secret. "
                f"A single server had it in the file {SECRET_FILE} in its data_dir"
            )
        snapshot = verified(meta, own, SnapshotKeys(keyring))
    except OSError as exc:
        raise InvalidConfig(f"-restore={file}: {exc.strerror}; name a snapshot that this user can read") from exc
    except SecretMissing as exc:
        remedy = outside(
            "list the secret of the cluster that saved it after the current one on every server, and start them again"
        )
        raise InvalidConfig.like(exc.with_remedy(remedy), f"-restore={file}") from exc
    except InvalidArchive as exc:
        raise InvalidConfig(f"-restore={file}: {exc.detail}") from exc
    return meta, snapshot.datacenter, lambda _: snapshot.state


def _of_consul(meta: Meta, records: Records, config: AgentConfig) -> Callable[[TakeoverKeys], CAState]:
    connect = config.connect
    taken = Takeover(meta, records, config_formats(os.environ, connect.file_dir))
    if taken.datacenter != config.datacenter:
        theirs = json.dumps(taken.datacenter[:100])
        raise InvalidArchive(
            f'the datacenter of Consul is {theirs}, but that of this server is "{config.datacenter}", which would change '
            f"every SPIFFE ID; write datacenter = {theirs} into the file of every server"
        )
    configuration = taken.configuration(connect.ca_provider, connect.ca_config)
    for what, why in taken.left_out[:_LOGGED_MAX]:
        _log.warning("left out of Consul's snapshot", what=what, reason=why)
    if len(taken.left_out) > _LOGGED_MAX:
        _log.warning("more was left out of Consul's snapshot; `caserver backup inspect` lists everything")
    if taken.access.tokens and (not config.acl.enabled or config.acl.default_allow):
        _log.warning(
            "Consul had ACLs, but this server's file admits clients without a token; to keep them out, "
            "run `caserver acl enable -default-policy=deny`"
        )
    return partial(taken.state, configuration)
