"""Saves the state of the cluster as a snapshot file, and restores it through the log.

A snapshot contains the state as the log does: CA keys and tokens are sealed with the cluster secret. The file as a whole is
sealed, too. Only a file with a valid seal is restored.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable, Iterator, Mapping
from functools import partial

import structlog
from immutables import Map
from msgspec import structs

from caserver.common.environment import Clock, Entropy, Workers, epoch_seconds
from caserver.common.note_codes import NoteCode
from caserver.common.notes import Note
from caserver.common.text.fields import Secret
from caserver.common.text.quoting import first_few
from caserver.errors import CaserverError, CommitFailed, CommitUnknown, InvalidArchive, Unavailable
from caserver.remedies import run
from caserver.server.acl.issuers.risks import stored_risks
from caserver.server.acl.permissions import Caller
from caserver.server.authority.restoration import require_keys
from caserver.server.authority.restored_ca import RestoredCA
from caserver.server.authority.rotation.barred_roots import checked_restore
from caserver.server.keys.sealed_values import SnapshotKeys
from caserver.server.node.archive import Making, Server
from caserver.server.node.snapshot_checks import Verified, verify
from caserver.server.node.to_leader import LeaderClient
from caserver.server.operations.cluster import AbortRestore, AdmitRestore, CommitRestore, StageRestore
from caserver.server.replication.log import Log
from caserver.server.state.machine.codec import encode_state, with_configuration
from caserver.server.state.machine.restore_apply import EMPTY_DIGEST, next_digest
from caserver.server.state.machine.sealing import keys_in_state
from caserver.server.state.stored.acl import ACLState, Token
from caserver.server.state.stored.login import HOST_METHOD, Host
from caserver.server.state.stored.model import CAState, Configuration
from caserver.server.state.stored.sealed import NONCE_BYTES
from caserver.server.state.views.restore_report import RestoreReport, restore_report, untried_algorithms

PIECE = 96 << 10  # characters of one command; escaped, they are at most twice as many
_REQUEST_ID_BYTES = 16
_LOGGED_MAX = 100  # effects of one restore

_log = structlog.get_logger("caserver.node.snapshots")


class Backups:
    """Saves and restores snapshots."""

    def __init__(
        self,
        log: Log,
        leader: LeaderClient,
        *,
        keys: SnapshotKeys,
        clock: Clock,
        entropy: Entropy,
        workers: Workers,
        datacenter: str,
        servers: Callable[[], Mapping[str, str]],
        ca: RestoredCA,
        piece: int = PIECE,
    ) -> None:
        """``servers`` returns Raft addresses (host:port) by name. ``piece`` is how many characters one command has."""
        self._log = log
        self._leader = leader
        self._keys = keys
        self._clock = clock
        self._entropy = entropy
        self._workers = workers
        self._datacenter = datacenter
        self._servers = servers
        self._ca = ca
        self._piece = piece
        self._making = asyncio.Lock()

    async def save(self, state: CAState) -> list[bytes]:
        """Return a snapshot of ``state`` in pieces. Other requests are served meanwhile."""
        async with self._making:  # only one at a time, to limit memory
            saved = structs.replace(state, restoring=None, requests=Map())  # no limit bounds them, no restore uses them
            making = Making(encode_state(saved, short_lines=True), index=state.index)
            while making.advance():
                await self._clock.sleep(0)
            nonce = self._entropy.bytes(NONCE_BYTES)
            return making.finish(
                term=self._log.leadership.term,
                servers=[Server(name, address) for name, address in sorted(self._servers().items())],
                seal=self._keys.seal_hash(making.state_hash, nonce=nonce),
                now=self._clock.now(),
                datacenter=self._keys.seal_datacenter(self._datacenter, nonce=self._entropy.bytes(NONCE_BYTES)),
            )

    async def admit(self, caller: Caller) -> None:
        """Ask the leader whether ``caller`` may restore now; raises its refusal."""
        await self._leader.execute(caller, AdmitRestore())

    async def plan(self, data: bytes) -> RestoreReport:
        """Verify a snapshot and return the effects that its restore would have; raises the same refusals."""
        snapshot, of_file = await self._prepared(data)
        require_keys(snapshot.key_ids, self._log.state, self._log.leadership, self._keys)
        return await self._workers.run(self._report, self._log.state, snapshot.state) + of_file

    async def restore(self, caller: Caller, data: bytes, *, allow_unchecked: bool = False) -> tuple[int, RestoreReport]:
        """Verify a snapshot and replace the state by it; return the new index and the effects.

        InvalidArchive: nothing was changed. ``allow_unchecked`` lets the backup bring ML-DSA back to a running mesh.
        """
        snapshot, of_file = await self._prepared(data)
        effects = partial(self._report, needs_consent=not allow_unchecked)
        report = await self._workers.run(effects, self._log.state, snapshot.state)  # refuses before any piece
        caller = structs.replace(caller, request_id=self._entropy.bytes(_REQUEST_ID_BYTES).hex())
        try:
            commit = await self._stage(caller, snapshot)
            report = await self._workers.run(effects, self._log.state, snapshot.state)  # with changes meanwhile
            index = (await self._leader.execute(caller, commit)).index
        except CaserverError as exc:
            done = await self._abort(caller, exc)
            if done is None:
                raise
            index = done
        report += of_file
        for each in report.changes[:_LOGGED_MAX]:
            _log.info("effect of the restore", kind=each.kind, id=each.id, effect=each.effect)
        for warning in report.warnings:
            _log.warning("the restore has a warning", warning=warning)
        return index, report

    async def _prepared(self, data: bytes) -> tuple[Verified, RestoreReport]:
        """Verify a snapshot, and choose its credentials. Also return the effects that its state does not show."""
        snapshot = await self._workers.run(verify, data, self._keys, _is_reported)
        # Without the ACLs, which do not matter here and may take a second.
        ours, theirs = (structs.replace(each, acl=ACLState()) for each in (self._log.state, snapshot.state))
        after = await self._workers.run(checked_restore, ours, theirs, self._log.leadership, epoch_seconds(self._clock))
        chosen, report = await self._ca.choose(ours, after)
        if chosen != after.configuration:
            snapshot = await self._workers.run(_with_configuration, snapshot, chosen)
        return snapshot, report + RestoreReport(
            warnings=tuple(_datacenter_warnings(snapshot.datacenter, self._datacenter))
        )

    def _report(self, state: CAState, snapshot: CAState, *, needs_consent: bool = False) -> RestoreReport:
        now = epoch_seconds(self._clock)
        after = checked_restore(state, snapshot, self._log.leadership, now)
        # A new cluster takes over a mesh that has had these algorithms. The same CA has left them, perhaps for a reason.
        if needs_consent and state.cluster_id == after.cluster_id and (untried := untried_algorithms(state, after)):
            raise InvalidArchive(f"nothing was restored: {untried}. To accept that, add -allow-unchecked")
        is_own = False
        with contextlib.suppress(Unavailable):  # this server lacks the key of the present state
            is_own = self._keys.origin(state) == self._keys.origin(snapshot)
        report = restore_report(state, snapshot, after, now, is_own=is_own) + self._ca.report(state, after, now)
        known = set(stored_risks(state.acl))
        if problems := [risk.problem for risk in stored_risks(after.acl) if risk not in known]:
            warning = Note(
                NoteCode.LOGIN_RISKS_RETURN,
                f"after the restore, {first_few(problems)}",
                reasons=problems,
            ).with_remedy(run("doctor", to="get the remedy").given("afterwards"))
            report += RestoreReport(warnings=(warning,))
        return report

    async def _stage(self, caller: Caller, snapshot: Verified) -> CommitRestore:
        """Store all pieces in the log; return the request that puts them in force."""
        digest, count = EMPTY_DIGEST, 0
        for start in range(0, len(snapshot.encoded), self._piece):
            piece = snapshot.encoded[start : start + self._piece].decode("latin-1")
            await self._leader.execute(caller, StageRestore(count, Secret(piece), snapshot.key_ids))
            digest, count = next_digest(digest, piece), count + 1
        return CommitRestore(pieces=count, digest=digest)

    async def _abort(self, caller: Caller, error: CaserverError) -> int | None:
        """Abort the restore. Return its index if it was already committed, None if ``error`` stands."""
        try:
            progress = await self._leader.execute(caller, AbortRestore())
        except CaserverError:
            # The next leader aborts it. The restore may still have succeeded and replaced the caller's token: look for it.
            record = self._log.state.requests.get(caller.request_id)
            return None if record is None else record.index
        if progress.done:
            return progress.index
        if isinstance(error, CommitUnknown):
            raise CommitFailed("the restore was aborted, nothing was changed; start it again") from error
        return None


def _with_configuration(snapshot: Verified, configuration: Configuration | None) -> Verified:
    state = structs.replace(snapshot.state, configuration=configuration)
    encoded, key_ids = with_configuration(snapshot.encoded, configuration), tuple(sorted(keys_in_state(state)))
    return structs.replace(snapshot, state=state, encoded=encoded, key_ids=key_ids)


def _datacenter_warnings(saved: str, present: str) -> Iterator[Note]:
    if saved not in {"", present}:
        yield Note(
            NoteCode.BACKUP_OF_OTHER_DATACENTER,
            f'the backup is of the datacenter "{saved}", but new leaves get "{present}" in their SPIFFE IDs; to have the '
            f'former IDs, set datacenter = "{saved}" on every server, and restart one server at a time',
            saved=saved,
            present=present,
        )


def _is_reported(item: Token | Host) -> bool:
    return isinstance(item, Host) or item.auth_method != HOST_METHOD
