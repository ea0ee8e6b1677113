"""Saves the state of the cluster as a snapshot file, and restores it through the log.

A snapshot contains the state as the log does: CA keys and tokens are sealed with the cluster secret. The file as a whole is
sealed, too. Only a file with a valid seal is restored.
"""

from __future__ import annotations

import asyncio
import contextlib
import hashlib
import io
from collections.abc import Mapping

from msgspec import structs

from caserver.acl.permissions import Caller
from caserver.authority.ca_keys import NONCE_BYTES
from caserver.authority.resealing import purpose_of
from caserver.environment import Clock, Entropy, Workers
from caserver.errors import CaserverError, CommitFailed, CommitUnknown, Corrupt, InvalidArchive
from caserver.fields import Secret
from caserver.internode.keyring import Keyring, Sealed, sealed_key_id
from caserver.node import archive
from caserver.node.archive import Making, Server
from caserver.node.to_leader import LeaderClient
from caserver.operations.cluster import AbortRestore, AdmitRestore, CommitRestore, StageRestore
from caserver.state.codec import decode_state, encode_state
from caserver.state.levels import require_level
from caserver.state.log import Log
from caserver.state.model import CAState
from caserver.state.restore_apply import EMPTY_DIGEST, next_digest
from caserver.state.sealing import keys_in_state, sealed_values

SEAL_PURPOSE = "snapshot"  # associated data of the sealed hash
PIECE = 96 << 10  # characters of one command; escaped, they are at most twice as many
_REQUEST_ID_BYTES = 16


class Backups:
    """Saves and restores snapshots."""

    def __init__(
        self,
        log: Log,
        leader: LeaderClient,
        *,
        keyring: Keyring,
        clock: Clock,
        entropy: Entropy,
        workers: Workers,
        servers: Mapping[str, str],
        piece: int = PIECE,
    ) -> None:
        """``servers`` maps names to Raft addresses (host:port). ``piece`` is how many characters one command has."""
        self._log = log
        self._leader = leader
        self._keyring = keyring
        self._clock = clock
        self._entropy = entropy
        self._workers = workers
        self._servers = tuple(Server(name, address) for name, address in sorted(servers.items()))
        self._piece = piece
        self._making = asyncio.Lock()

    async def save(self, state: CAState) -> list[bytes]:
        """Return a snapshot of ``state`` in pieces. Other requests are served meanwhile."""
        async with self._making:  # only one at a time, to limit memory
            making = Making(encode_state(structs.replace(state, restoring=None)), index=state.index)
            while making.advance():
                await self._clock.sleep(0)
            nonce = self._entropy.bytes(NONCE_BYTES)
            return making.finish(
                term=self._log.leadership.term,
                servers=self._servers,
                seal=self._keyring.seal(making.state_hash, purpose=SEAL_PURPOSE, nonce=nonce),
                now=self._clock.now(),
            )

    async def admit(self, caller: Caller) -> None:
        """Ask the leader whether ``caller`` may restore now; raises its refusal."""
        await self._leader.execute(caller, AdmitRestore())

    async def restore(self, caller: Caller, data: bytes) -> int:
        """Verify a snapshot and replace the state by it; return the new index. InvalidArchive: nothing was changed."""
        text, key_ids, level = await self._workers.run(_verify, data, self._keyring)
        require_level(self._log.state, self._log.leadership, level, "this snapshot")
        caller = structs.replace(caller, request_id=self._entropy.bytes(_REQUEST_ID_BYTES).hex())
        try:
            return await self._replicate(caller, text, key_ids)
        except CaserverError as exc:
            done = await self._abort(caller, exc)
            if done is None:
                raise
            return done

    async def _replicate(self, caller: Caller, text: str, key_ids: tuple[str, ...]) -> int:
        digest, count = EMPTY_DIGEST, 0
        for start in range(0, len(text), self._piece):
            piece = text[start : start + self._piece]
            await self._leader.execute(caller, StageRestore(number=count, piece=Secret(piece), key_ids=key_ids))
            digest, count = next_digest(digest, piece), count + 1
        return (await self._leader.execute(caller, CommitRestore(pieces=count, digest=digest))).index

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


def _verify(data: bytes, keyring: Keyring) -> tuple[str, tuple[str, ...], int]:
    """Check a snapshot completely; return the encoded state, and the keys and level that it needs. Runs on a thread."""
    from caserver.legacy.states import current_backup  # noqa: PLC0415 - only a restore needs it

    meta, encoded = archive.read(io.BytesIO(data))
    _check_seal(meta.seal, encoded, keyring)
    try:
        encoded = current_backup(encoded)
        state = decode_state(encoded)
    except Corrupt as exc:
        raise InvalidArchive(f"the state in the snapshot cannot be read: {exc}") from exc
    if state.active_root is None:
        raise InvalidArchive("the snapshot contains no CA, because it was saved before there was one; use another one")
    key_ids = keys_in_state(state)
    unknown = sorted(key_ids - set(keyring.key_ids))
    if unknown:
        raise _unknown_key(", ".join(unknown), keyring)
    for name, value in sealed_values(state).items():
        try:
            keyring.open(value, purpose=purpose_of(name))
        except Corrupt as exc:
            raise InvalidArchive(f"the secret {name} in the snapshot cannot be opened: {exc}") from exc
    return encoded.decode("latin-1"), tuple(sorted(key_ids)), state.level


def _check_seal(seal: Sealed, encoded: bytes, keyring: Keyring) -> None:
    if not seal:
        raise InvalidArchive("the snapshot has no seal: caserver did not save it, or it was altered")
    if sealed_key_id(seal) not in keyring.key_ids:
        raise _unknown_key(sealed_key_id(seal), keyring)
    with contextlib.suppress(Corrupt):
        if keyring.open(seal, purpose=SEAL_PURPOSE) == hashlib.sha256(encoded).digest():
            return
    raise InvalidArchive("the seal does not match the snapshot: it was altered after it was saved; use another one")


def _unknown_key(key: str, keyring: Keyring) -> InvalidArchive:
    return InvalidArchive(
        f"the snapshot is sealed with key {key}, but cluster_secret has only "
        f"{', '.join(keyring.key_ids)}: list the secret of the cluster that saved it after the current one on every "
        "server, restart them, and restore again"
    )
