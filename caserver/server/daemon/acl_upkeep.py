"""Background work for access control on every server, and its two files in the data directory.

* While no ACL mode is stored, ask the leader to store the one of this server's settings.
* Warn if the settings differ from the stored mode.
* Keep the secret of the next bootstrap in ``acl-bootstrap-secret``.
* Read ``acl-bootstrap-reset``, by which an operator who lost every management token gets a new one.
"""

from __future__ import annotations

import errno
import re
from collections.abc import Callable
from pathlib import Path

import structlog
from msgspec.structs import replace

from caserver.common.awaiting import wait_at_most
from caserver.common.environment import Clock, Workers
from caserver.common.text.fields import Secret
from caserver.common.text.text_files import Unreadable, read_text
from caserver.errors import CaserverError
from caserver.health.faults import Fault
from caserver.remedies import outside, run
from caserver.server.acl.gate import SHA256_LEVEL
from caserver.server.acl.permissions import Caller
from caserver.server.config.acl_settings import ACLSettings
from caserver.server.keys.bootstrap_secret import FILE, BootstrapSecret
from caserver.server.node.to_leader import LeaderClient
from caserver.server.operations.acl import OfferACLMode
from caserver.server.raft.ports import Leadership
from caserver.server.raft.storage.disk import replace_file
from caserver.server.replication.log import Log
from caserver.server.state.stored.acl import ACLMode
from caserver.server.state.stored.model import CAState

RESET_FILE = "acl-bootstrap-reset"  # Consul's name
RETRY_AFTER = 5.0  # seconds until a failed step is repeated, and until reloaded settings are noticed

_log = structlog.get_logger("caserver.acl")


def relevant(state: CAState, _leadership: Leadership) -> tuple[str | None, int, ACLMode | None]:
    """Selector: first cluster ID, index of the latest bootstrap, stored mode."""
    return state.first_cluster_id, state.acl.bootstrap_index, state.acl.mode


class ResetFile:
    """``acl-bootstrap-reset`` in ``data_dir``; a server without a data directory has none."""

    def __init__(self, data_dir: Path | None) -> None:
        self._path = None if data_dir is None else data_dir / RESET_FILE

    def read(self) -> int:
        """Return the index in the file; 0 if there is none, and a log line if the file is invalid."""
        if self._path is None:
            return 0
        try:
            number = re.match(r"\s*([0-9]{1,18})\b", read_text(self._path, may_be_empty=True))
        except Unreadable as exc:
            if exc.errno != errno.ENOENT:
                _log.error("the bootstrap reset file cannot be read", path=str(self._path), error=exc.strerror)
            return 0
        if number is None:
            _log.error("the bootstrap reset file does not begin with an index", path=str(self._path))
            return 0
        return int(number[1])

    def remove(self) -> None:
        """Delete the file; a failure is logged."""
        if self._path is None:
            return
        try:
            self._path.unlink(missing_ok=True)
        except OSError as exc:
            _log.warning("the bootstrap reset file cannot be removed", path=str(self._path), error=exc.strerror)


class ACLUpkeep:
    """Runs the background work."""

    def __init__(
        self,
        log: Log,
        leader: LeaderClient,
        *,
        settings: Callable[[], ACLSettings],
        secret: BootstrapSecret | None,
        data_dir: Path | None,
        clock: Clock,
        workers: Workers,
    ) -> None:
        """``secret`` is kept in ``data_dir``; with ``-dev`` there is neither."""
        self._log = log
        self._leader = leader
        self._settings = settings
        self._secret = secret
        self._data_dir = data_dir
        self._clock = clock
        self._workers = workers
        self._written: Secret | None = None

    @property
    def faults(self) -> tuple[Fault, ...]:
        """A fault if the settings of this server differ from the stored mode."""
        stored, settings = self._log.state.acl.mode, self._settings()
        own = ACLMode(settings.enabled, settings.default_allow)
        if stored is None or str(stored) == str(own):
            return ()
        reason = f"the acl block of this server's file says {own}, but the cluster uses its stored mode, {stored}"
        policy = f"-default-policy={'allow' if own.default_allow else 'deny'}"
        change = run("acl enable", policy) if own.enabled else run("acl disable")
        correct = outside(f"correct the acl block in the file of {self._log.leadership.node}, and reload that server")
        return (
            Fault(
                "ACLModeDiffers",
                reason,
                correct.given("if the stored mode is intended").otherwise(change, "if the file is right"),
            ),
        )

    async def run(self) -> None:
        """Run until cancelled."""
        logged: tuple[Fault, ...] = ()
        while True:
            seen = relevant(self._log.state, self._log.leadership)
            first_cluster_id, _, mode = seen
            if first_cluster_id is not None and mode is None and self._settings().enabled:
                await self._offer()
            await self._keep_secret()
            if (faults := self.faults) != logged:
                logged = faults
                for fault in faults:
                    _log.warning(fault.text)
            await wait_at_most(self._clock, RETRY_AFTER, self._log.changed(relevant, seen))

    async def _offer(self) -> None:
        settings = self._settings()
        offer = OfferACLMode(settings.default_allow, settings.initial_management)
        if settings.initial_management_sha256 and self._log.state.level >= SHA256_LEVEL:
            offer = replace(offer, initial_management_sha256=settings.initial_management_sha256)
        try:
            await self._leader.execute(Caller(source=self._log.leadership.node), offer)
        except CaserverError as exc:
            _log.warning("the ACL mode of this server's file is not stored yet, will retry", error=exc.detail)

    async def _keep_secret(self) -> None:
        secret = None if self._secret is None else self._secret.next(self._log.state)
        if secret is None or secret == self._written or self._data_dir is None:
            return
        try:
            await self._workers.run(_write, self._data_dir, secret)
        except OSError as exc:
            _log.error(
                "the ACL bootstrap secret cannot be written", path=str(self._data_dir / FILE), error=exc.strerror
            )
            return
        self._written = secret
        _log.info("the ACL bootstrap secret was written", path=str(self._data_dir / FILE))


def _write(data_dir: Path, secret: Secret) -> None:
    replace_file(data_dir, FILE, f"{secret.reveal()}\n".encode())
