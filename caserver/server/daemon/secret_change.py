"""Changes the cluster secrets of a running server, and keeps their history in its data directory.

All parts of a server share one keyring, so they seal and sign with the new secrets at once. Only files and connections need
more work. The history decides no access: it tells operators the next step.
"""

from __future__ import annotations

from pathlib import Path
from typing import TYPE_CHECKING

import msgspec
import structlog

from caserver.common.environment import Clock, Workers, epoch_seconds
from caserver.errors import InvalidConfig
from caserver.server.keys.keyring import Keyring
from caserver.server.keys.node_identity import NodeIdentity
from caserver.server.raft.storage.disk import replace_file
from caserver.server.replication.key_change import KeyHistory, change_fault
from caserver.server.state.stored.model import CAState

if TYPE_CHECKING:
    from caserver.server.daemon.machine import RaftLog
    from caserver.server.node.channel import Channel

HISTORY_FILE = "keys.json"

_log = structlog.get_logger("caserver.agent")


class SecretChange:
    """The cluster secrets in force."""

    def __init__(
        self,
        keyring: Keyring,
        log: RaftLog,
        channel: Channel | None,
        *,
        data_dir: Path | None,
        clock: Clock,
        workers: Workers,
    ) -> None:
        self.history = KeyHistory()
        self._keyring, self._log, self._channel = keyring, log, channel
        self._data_dir, self._clock, self._workers = data_dir, clock, workers

    async def start(self) -> None:
        """Read the history, and note a change since the last run."""
        if self._data_dir is not None:
            self.history = await self._workers.run(read_history, self._data_dir)
        await self._note(self._log.state)

    def check(self, keyring: Keyring) -> None:
        """InvalidConfig if these secrets would lose data, or cut this server off."""
        if fault := change_fault(self._log.state, self._log.leadership, self._keyring.key_ids, keyring.key_ids):
            raise InvalidConfig(f"cluster_secret: {fault}; see `caserver secret`")

    async def change(self, keyring: Keyring) -> None:
        """Put other secrets into force. Connections that a dropped one authenticated end."""
        before = self._log.state  # the leader may reseal it at once
        self._keyring.adopt(keyring)
        if self._channel is not None:
            self._channel.renew(NodeIdentity(keyring, self._log.leadership.node))
        await self._log.rekey()
        await self._note(before)
        _log.info("cluster secrets changed", keys=", ".join(keyring.key_ids))

    async def _note(self, state: CAState) -> None:
        former, leadership = self.history, self._log.leadership
        on_disk = own.stored if (own := leadership.keys.get(leadership.node)) else ()
        self.history = former.after(self._keyring.key_ids, state, epoch_seconds(self._clock), on_disk=on_disk)
        has_changed = self.history != former and (bool(former.held) or len(self.history.held) > 1)
        if has_changed and self._data_dir is not None:
            try:
                await self._workers.run(_write, self._data_dir, self.history)
            except OSError as exc:
                _log.warning("the history of the cluster secrets cannot be written", error=str(exc))


def read_history(data_dir: Path) -> KeyHistory:
    """Return the stored history; an empty one if the secret never changed, or the file is unusable."""
    try:
        return msgspec.json.decode((data_dir / HISTORY_FILE).read_bytes(), type=KeyHistory)
    except OSError, ValueError, RecursionError:
        return KeyHistory()


def _write(data_dir: Path, history: KeyHistory) -> None:
    replace_file(data_dir, HISTORY_FILE, msgspec.json.encode(history) + b"\n")
