"""The data directory as a whole: ``node.json``, the *marker*, and the files that must lie beside it.

The marker names the server, its cluster and whether the server has a vote. A voter that lost its log has forgotten votes
and acknowledged entries. So ``DataDir.open`` refuses every combination of files that no running server leaves behind.
The operator then moves the files away and starts the server with ``-rejoin``: as a learner, without a vote until the
others promote it. The flag never touches the directory of a voter.

All files are authenticated with the cluster secret. A start or a reload writes them again under the current key.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Collection, Sequence
from pathlib import Path

import msgspec
import structlog
from msgspec.structs import asdict, replace

from caserver.errors import Corrupt
from caserver.remedies import Remedy, outside
from caserver.server.internode.membership import FIRST_GENERATION, RESTORED, Membership
from caserver.server.keys.file_keys import FileKeys, KeyNotConfigured, Unreadable, unverified
from caserver.server.keys.raft_keys import StorageKeys
from caserver.server.raft.entries import FIRST_INDEX, Entry
from caserver.server.raft.ports import Disk
from caserver.server.raft.storage.file_names import (
    HOLDERS_FILE,
    JOURNAL_FILE,
    LIVE_FILES,
    MARKER_FILE,
    OLD_ENDING,
    SNAPSHOT_FILE,
)
from caserver.server.raft.storage.journal import REMEDY, Damaged, Journal, Owner, refuse_other_version, replace_file
from caserver.server.raft.storage.snapshot_file import SNAPSHOT_MAGIC, Snapshot, SnapshotFile

FORMAT = 3
CHANGED_FORMAT = 4  # with ``since`` or ``removed``, which release 0.1.0 would drop before it refuses the log
MIGRATED = "-migrated"  # ends a generation that `caserver migrate` began
_REMEDY_SINGLE = (  # -rejoin would make a second CA under the name of the first
    "if it ever had other servers, give it a `peer` block for a running one, empty data_dir and start with -rejoin; "
    "otherwise restore data_dir from a backup; or, if a new CA may replace the lost one, empty it and start without -rejoin"
)
REMOVED = (
    "this server was removed from its cluster by `caserver cluster remove`: shut it down. To add it again, "
    "first give it a `peer` block of a running server and join_existing = true, or it may create a second CA; then move "
    "the files of its data directory away, start it, and add it with `caserver cluster add`"
)
_REMEDY_MIGRATE = (
    "stop all servers, and on each one, give its settings to `caserver migrate -config-file` once. Do not migrate if this server "
    "already ran a later release and you did not go back: then somebody has replaced its files"
)

_log = structlog.get_logger("caserver.raft.storage.data_dir")


class Removed(Corrupt):
    """The data directory is that of a removed server."""


class Marker(msgspec.Struct, frozen=True):
    """The content of ``node.json``."""

    node: str
    members: tuple[str, ...]  # names of the servers that the generation began with, sorted
    generation: str | None = FIRST_GENERATION  # None: a learner that has not met its cluster yet
    initialised: bool = False  # it has a vote, so it may have voted or acknowledged entries
    rejoining: bool = False  # a learner: it lost its log, and is not promoted yet
    cluster_id: str | None = None  # None until the CA is initialized
    importing: bool = False  # `recover import` or `migrate` is at work, or was interrupted
    origin: int = FIRST_INDEX  # last index that the log began with; higher after an import
    since: int = 0  # index of the promotion that gave it its vote; 0 if the list had never changed
    removed: bool = False

    @classmethod
    def of(cls, node: str, names: Collection[str]) -> Marker:
        """Return the marker of a new server."""
        return cls(node, tuple(sorted(set(names))))

    @property
    def single(self) -> bool:
        """Whether the generation began without other servers."""
        return self.members == (self.node,)

    @property
    def imported(self) -> bool:
        """Whether its log began with an import."""
        return self.origin > FIRST_INDEX

    @property
    def migrated(self) -> bool:
        """Whether `caserver migrate` wrote it, and the servers have not met since."""
        return (self.generation or "").endswith(MIGRATED) and not (self.initialised or self.rejoining)

    @property
    def restored(self) -> bool:
        """Whether `server -restore` began its generation."""
        return (self.generation or "").endswith(RESTORED)

    @property
    def has_voters_log(self) -> bool:
        """Whether its log holds every entry that it acknowledged. A migration keeps the cluster ID only for a voter."""
        return (self.initialised and not self.removed) or (self.migrated and self.cluster_id is not None)

    @property
    def owner(self) -> Owner:
        """The server and generation that its files belong to."""
        return Owner(self.node, self.generation)

    def encode(self, keys: FileKeys) -> bytes:
        """Return readable JSON with a MAC."""
        return keys.encode({"format": CHANGED_FORMAT if self.since or self.removed else FORMAT, **asdict(self)})

    @classmethod
    def decode(cls, content: bytes, keys: FileKeys) -> Marker:
        """Read the output of ``encode``; ValueError for anything else, Corrupt for another format or a key that is not held."""
        return msgspec.convert(
            keys.decode(content, version=FORMAT, also=CHANGED_FORMAT, first_remedy=_REMEDY_MIGRATE), cls
        )


class DataDir:
    """An opened, locked data directory; lives on the Raft thread. Make one with ``open``."""

    def __init__(self, disk: Disk, marker: Marker, keys: StorageKeys, *, starting: bool = False) -> None:
        """``starting``: a server runs on it from now on; False for a command that only reads."""
        self._disk = disk
        self._starting = starting
        self._keys = keys
        self._marker_keys = keys.for_file(MARKER_FILE)
        self.snapshots = SnapshotFile(disk, keys, lambda: self.marker.owner)
        self.marker = marker

    @classmethod
    def open(
        cls,
        disk: Disk,
        *,
        keys: StorageKeys,
        node: str,
        names: Collection[str],
        rejoin: bool = False,
        join_existing: bool = False,
    ) -> DataDir:
        """Lock the directory and check it against ``node`` and the ``names`` in the ``peer`` blocks.

        OSError if another process holds it or it cannot be read; Corrupt, with a remedy, if this server must not run on it.
        """
        disk.lock()
        fresh, marker_keys = Marker.of(node, names), keys.for_file(MARKER_FILE)
        stored, fault = _look(disk, marker_keys)
        if stored is not None and stored.removed:
            raise Removed(REMOVED)
        if stored is not None and (stored.initialised or stored.imported):
            _require_own(stored, fresh)
        _require_sound(stored, fault, single=fresh.single)
        is_empty = stored is None or not (stored.initialised or stored.imported or stored.migrated)
        marker = _continued(stored, fresh, rejoin=rejoin or (join_existing and is_empty))
        if fresh.single and marker.rejoining:
            raise Corrupt(
                f"there are no other servers to rejoin (-rejoin, join_existing), this is a single server; {_REMEDY_SINGLE}"
            )
        if stored is not None and stored.node != node:  # it never had a vote, and its log belongs to the former name
            disk.replace(SNAPSHOT_FILE, None)  # first: a snapshot without a log is refused
            disk.replace(JOURNAL_FILE, None)
        if stored is None:
            disk.replace(HOLDERS_FILE, None)
        if (content := marker.encode(marker_keys)) != disk.read(MARKER_FILE):
            disk.replace(MARKER_FILE, content)
        return cls(disk, marker, keys, starting=True)

    @classmethod
    def reopen(cls, disk: Disk, keys: StorageKeys) -> DataDir:
        """Lock the directory of a stopped server, with the names in its marker instead of those in the configuration.

        OSError if another process holds it or it cannot be read; Corrupt, with a remedy, if no server may run on it.
        """
        disk.lock()
        marker, fault = _look(disk, keys.for_file(MARKER_FILE))
        _require_sound(marker, fault, single=marker is not None and marker.single)
        if marker is None:
            raise Corrupt(f"there is no {MARKER_FILE} here, no server has run on it: give the data_dir of a server")
        return cls(disk, marker, keys)

    def load(self, *, on_fault: Callable[[OSError], None]) -> tuple[Journal, Snapshot | None]:
        """Open snapshot and journal and align them; Corrupt, with a remedy, if they cannot be trusted."""
        try:
            snapshot = self.snapshots.load(renew=self._starting)
            journal = Journal(self._disk, keys=self._keys, owner=self.marker.owner, on_fault=on_fault)
            if journal.torn_bytes:
                _log.warning("cut an unfinished write off the journal", bytes=journal.torn_bytes, acknowledged=False)
            journal.align(None if snapshot is None else (snapshot.previous, snapshot.last))
        except Damaged as exc:
            if self.marker.single:
                raise Corrupt(f"{exc.problem}; {_REMEDY_SINGLE}") from exc
            raise
        return journal, snapshot

    def rekey(self, journal: Journal) -> None:
        """Store all files under the key that is now the current one, durable on return. OSError."""
        former, self._marker_keys = self._marker_keys, self._keys.for_file(MARKER_FILE)
        if former.current != self._marker_keys.current:
            self._disk.replace(MARKER_FILE, self.marker.encode(self._marker_keys))
        self.snapshots.rekey(self._keys)
        journal.rekey(self._keys)

    @property
    def initialised(self) -> bool:
        """Whether this server has a vote."""
        return self.marker.initialised

    @property
    def first_servers(self) -> tuple[str, ...]:
        """Names of the servers that the generation began with."""
        return self.marker.members

    @property
    def since(self) -> int:
        """Index of the promotion of this server."""
        return self.marker.since

    @property
    def removed(self) -> bool:
        """Whether this server was removed from its cluster."""
        return self.marker.removed

    def mark_removed(self) -> None:
        """Keep this server from starting again, durable on return. OSError."""
        self._store(replace(self.marker, removed=True))

    def mark_initialised(self, since: int = 0) -> None:
        """Give this server a vote, durable on return and before the vote counts anywhere. OSError."""
        if self.marker.rejoining:
            _log.info("promoted to voter", reason="the log is complete; the vote counts while this server is listed")
        self._store(replace(self.marker, initialised=True, rejoining=False, since=since))

    def mark_cluster(self, cluster_id: str) -> None:
        """Remember the cluster of this server, durable on return; Corrupt if it belongs to another. OSError."""
        if self.marker.cluster_id not in {None, cluster_id}:
            raise Corrupt(
                f"this data directory belongs to cluster {self.marker.cluster_id} but received the state of cluster "
                f"{cluster_id}: correct the `peer` addresses"
            )
        self._store(replace(self.marker, cluster_id=cluster_id))

    def membership(self, *, on_fault: Callable[[OSError], None] = lambda _: None) -> Membership:
        """Return the membership of this server; a learner stores the generation that a peer tells it.

        ``on_fault`` is called if that fails, because the link to the peer would take the error for one of the network.
        """

        def learned(generation: str, names: tuple[str, ...]) -> None:
            try:
                self._store(replace(self.marker, generation=generation, members=names))
            except OSError as exc:
                on_fault(exc)
                raise

        return Membership(
            self.marker.members,
            self.marker.generation,
            cluster_id=self.marker.cluster_id,
            learned=learned,
            is_empty=lambda: not (self.marker.initialised or self.marker.rejoining or self.marker.imported),
        )

    def _store(self, marker: Marker) -> None:
        if marker.generation is None:  # its peers were empty when it met them, and have formed a new cluster since
            marker = replace(marker, generation=FIRST_GENERATION)
        if marker != self.marker:
            self._disk.replace(MARKER_FILE, marker.encode(self._marker_keys))
            self.marker = marker


def _look(disk: Disk, keys: FileKeys) -> tuple[Marker | None, str | None]:
    """Return the marker, and why no running server leaves such files behind; None if one does.

    Unreadable if a file is of another release: that is no fault, and the remedy for a fault would lose the data.
    """
    log, snapshot = disk.read(JOURNAL_FILE), disk.read(SNAPSHOT_FILE)
    marker, fault = _judge(disk.read(MARKER_FILE), keys, has_log=log is not None, has_snapshot=snapshot is not None)
    if marker is None or not marker.importing:
        try:
            refuse_other_version(log or b"")
            refuse_other_version(snapshot or b"", SNAPSHOT_MAGIC, SNAPSHOT_FILE)
        except Unreadable as exc:
            raise Unreadable(f"{fault}; {exc}" if fault else str(exc)) from exc
    return marker, fault


def _judge(
    content: bytes | None, keys: FileKeys, *, has_log: bool, has_snapshot: bool
) -> tuple[Marker | None, str | None]:
    if content is None:
        fault = f"the data directory holds a log or a snapshot but no {MARKER_FILE}: their owner is unknown"
        return None, fault if has_log or has_snapshot else None
    try:
        marker = Marker.decode(content, keys)
    except KeyNotConfigured as exc:
        if not has_snapshot and (remedy := _for_unused(content)):
            raise Unreadable(f"{exc.problem}; {remedy}") from exc
        raise
    except ValueError as exc:
        return None, f"{MARKER_FILE} cannot be read ({exc})"
    if marker.importing:
        command = "migrate" if marker.migrated else "recover import"
        return marker, f"`caserver {'server -restore' if marker.restored else command}` was interrupted here"
    if not has_log and (marker.initialised or has_snapshot):
        return marker, f"{JOURNAL_FILE} is gone: term, vote and entries of this server are lost"
    return marker, None


def _for_unused(content: bytes) -> Remedy | None:
    """Return the remedy for a marker under an unknown key, if it says that the server never took part in a cluster.

    The marker cannot be verified, so it only chooses the advice. An empty server that meets a member still refuses to run.
    """
    try:
        marker = msgspec.convert(unverified(content)[1], Marker)
    except ValueError:
        return None
    new = Marker(marker.node, marker.members)
    unused = "this server never had a vote or an entry here, so move the files out of data_dir"
    if marker == new:
        return outside(f"{unused}, and start it without -rejoin").otherwise(
            outside("move the files out and start it with -rejoin"), "only if its cluster has already had a leader"
        )
    if marker == replace(new, generation=None, rejoining=True):
        return outside(f"{unused}, and start it with -rejoin again")
    return None


def _require_sound(marker: Marker | None, fault: str | None, *, single: bool) -> None:
    if fault is None:
        return
    remedy = _REMEDY_SINGLE if single else REMEDY
    if marker is not None and marker.importing:
        remedy = "run it again" if marker.migrated or marker.restored else "run it again with the same exports"
    raise Corrupt(f"{fault}; {remedy}")


def _continued(stored: Marker | None, fresh: Marker, *, rejoin: bool) -> Marker:
    """Return the marker of a server that goes on, or begins."""
    if stored is not None and stored.initialised:
        if rejoin:
            _log.warning("ignored -rejoin", reason="the data directory is complete; remove the flag")
        return stored
    if stored is not None and stored.migrated and rejoin:  # its snapshot may be ahead of the leader's log
        raise Corrupt(
            "-rejoin cannot use a data directory that was just migrated: start without the flag. Only if the other servers "
            "have already elected a leader without this one, use -rejoin with a new data_dir"
        )
    if stored is not None and stored.imported and not stored.rejoining:
        return replace(stored, rejoining=rejoin)
    if stored is not None and stored.rejoining:
        return replace(stored, node=fresh.node, members=stored.members if stored.generation else fresh.members)
    return replace(fresh, generation=None, rejoining=True) if rejoin else fresh


def _require_own(stored: Marker, fresh: Marker) -> None:
    if stored.node != fresh.node:
        raise Corrupt(
            f"this data directory belongs to server {stored.node}, this is server {fresh.node}: "
            "correct node_name or data_dir; two servers must never share or swap directories"
        )
    if stored.members == fresh.members or stored.initialised or stored.rejoining:
        return
    if stored.restored:  # the former servers may have elected a leader, so it cannot just take the new names
        raise Corrupt(
            f"this data directory was restored for the servers {', '.join(stored.members)}, but the `peer` blocks name "
            "others: stop all servers, move their data directories away, and restore again; `caserver init -restore` "
            "writes folders with equal blocks"
        )
    raise Corrupt(
        "this data directory was imported for other servers than the `peer` blocks name: put the former names back; "
        "once the cluster has a leader, change it with `caserver cluster add` and `caserver cluster remove`"
    )


def marker_hint(directory: Path) -> dict[str, object]:
    """Return the fields of the marker; none if it is missing or unreadable.

    A hint: the file is verified when the directory is opened.
    """
    try:
        fields = json.loads((directory / MARKER_FILE).read_bytes())
    except OSError, ValueError:  # ``DataDir.open`` reports the fault
        return {}
    return fields if isinstance(fields, dict) else {}


def cluster_of(directory: Path) -> str | None:
    """Return the cluster ID in ``marker_hint``."""
    cluster_id = marker_hint(directory).get("cluster_id")
    return cluster_id if isinstance(cluster_id, str) else None


def stored_marker(disk: Disk, keys: StorageKeys) -> Marker | None:
    """Return the marker of a locked directory, None if it is new; Corrupt if there are files of an unknown owner."""
    marker, fault = _look(disk, keys.for_file(MARKER_FILE))
    if marker is None and fault is not None:
        raise Corrupt(f"{fault}; move the files of the data directory away first")
    return marker


def install(
    disk: Disk, marker: Marker, *, keys: StorageKeys, snapshot: bytes, entries: Sequence[Entry], term: int
) -> None:
    """Replace the content of a locked directory by this state and log, durable on return. OSError.

    The server gets a vote once all listed servers have imported, because one that imports twice forgets acknowledged entries.
    A crash at any step leaves the former content, or a directory on which no server starts and that can be imported again.
    The former files of a voter are kept under other names.
    """
    former = stored_marker(disk, keys)
    if former is not None and former.has_voters_log:
        for name in LIVE_FILES:
            if (content := disk.read(name)) is not None:
                disk.replace(name + OLD_ENDING, content)
    overwrite(disk, marker, keys=keys, snapshot=snapshot, entries=entries, term=term)


def overwrite(
    disk: Disk, marker: Marker, *, keys: StorageKeys, snapshot: bytes, entries: Sequence[Entry], term: int
) -> None:
    """Like ``install``, but neither read nor keep the former files."""
    marker, marker_keys = replace(marker, origin=entries[-1][1]), keys.for_file(MARKER_FILE)
    disk.replace(MARKER_FILE, replace(marker, importing=True).encode(marker_keys))
    disk.replace(HOLDERS_FILE, None)
    SnapshotFile(disk, keys, lambda: marker.owner).write(snapshot)
    replace_file(disk, keys=keys, owner=marker.owner, entries=entries, term=term)
    disk.replace(MARKER_FILE, marker.encode(marker_keys))
