"""Moves a stopped cluster to another list of servers: export the old servers, import on every server of the new list.

An export holds the state after the last entry in one server's log, committed or not. Take the one that ends with the highest
(term, index). If a majority of its list is exported, it would win an election, so it holds every committed entry. All servers
of the new list begin with it in the next *generation*, which is a number and the SHA-256 of the import. Servers of different
generations never talk. So a server that missed the import, or imported something else, cannot take part.

Everything here works on locked directories of stopped servers. ``RecoveryRefused`` explains a misuse to the operator.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any

import msgspec
from msgspec.structs import replace

from caserver.errors import Corrupt
from caserver.server.internode.membership import FIRST_GENERATION, RESTORED, generation_number, next_generation
from caserver.server.keys.file_keys import FileKeys, Unreadable
from caserver.server.keys.raft_keys import StorageKeys
from caserver.server.raft.entries import COMMAND, CONTROL, FIRST_INDEX, LIST, Entry
from caserver.server.raft.ports import Disk, StateMachine
from caserver.server.raft.storage import data_dir, snapshot_file
from caserver.server.raft.storage.data_dir import DataDir, Marker
from caserver.server.raft.storage.file_names import JOURNAL_FILE
from caserver.server.raft.storage.journal import Journal
from caserver.server.raft.storage.snapshot_file import Snapshot

FORMAT = 3
EXPORT = "export"  # the kind of file, for its keys and its errors
_NO_MAC = "that format has no MAC; if release 8dec811 wrote the file and nobody could edit it, add -unauthenticated"

Position = tuple[int, int]  # term and index of a log's last entry: elections compare them


class RecoveryRefused(Exception):
    """The export or import would lose acknowledged changes or split the cluster; the text says what to do instead."""


@dataclass(frozen=True)
class Export:
    """The state and log position of one server."""

    node: str
    members: tuple[str, ...]  # the newest list of servers in its log
    generation: str
    cluster_id: str | None  # None: the CA was not initialized there
    voter: bool  # False: it had lost its log and was not promoted yet, or never ran since its last import
    node_term: int  # the highest term that it knew; may be above that of its last entry
    content: bytes = field(repr=False)  # a snapshot of the state after the last entry
    since: int = 0  # index at which it got its vote
    removed: dict[str, int] = field(default_factory=dict)  # name -> index of its latest removal in this log

    @cached_property
    def snapshot(self) -> Snapshot:
        """The verified snapshot; Corrupt if it is invalid."""
        return snapshot_file.decode(self.content)

    @property
    def position(self) -> Position:
        """The end of its log."""
        _, index, term = self.snapshot.last
        return term, index

    def encode(self, keys: FileKeys) -> bytes:
        """Return the bytes of an export file: JSON with a MAC."""
        return keys.encode({"format": FORMAT, **msgspec.to_builtins(self)})

    @classmethod
    def decode(cls, content: bytes, keys: FileKeys) -> Export:
        """Read and verify the output of ``encode``; Corrupt for anything else."""
        try:
            return msgspec.convert(keys.decode(content, version=FORMAT, first_remedy=_NO_MAC), cls)
        except ValueError as exc:
            raise Corrupt(f"the export cannot be read: {exc}; give a file that `recover export` has written") from exc


def export(disk: Disk, machine: StateMachine[Any, Any, Any], keys: StorageKeys) -> Export:
    """Export the data directory on ``disk``; ``machine`` is a new one and holds the state afterwards.

    OSError if a process holds the directory; Corrupt, with a remedy, if it cannot be trusted.
    """
    directory = DataDir.reopen(disk, keys)
    marker = directory.marker
    journal, snapshot = directory.load(on_fault=lambda _: None)
    entries: list[Entry] = journal[:]
    if len(entries) < 2 or marker.generation is None or not _has_begun(marker):  # noqa: PLR2004 - a snapshot names two entries
        raise RecoveryRefused(
            f"the log of server {marker.node} is empty: there is nothing to export; export the other servers, or, if "
            "all of them are empty, start over with empty data directories"
        )
    _replay(machine, entries, snapshot)
    # Of the previous entry, only index and term matter: a log that was shortened just there has no command either.
    previous, last, listed = (CONTROL, *entries[-2][1:]), entries[-1], journal.configuration()
    if last[0].startswith(LIST):  # the next generation has a list of its own
        last = (CONTROL, *last[1:])
    content = snapshot_file.encode(previous=previous, last=last, slices=machine.dump())
    return Export(
        node=marker.node,
        members=tuple(sorted(listed.servers)) if listed else marker.members,
        generation=marker.generation,
        cluster_id=marker.cluster_id,
        voter=marker.has_voters_log,
        node_term=max(journal.getCurrentTerm(), entries[-1][2]),
        content=content,
        since=marker.since,
        removed={name: each.index for name, each in listed.removed.items()} if listed else {},
    )


def _has_begun(marker: Marker) -> bool:
    return marker.initialised or marker.imported or (marker.rejoining and marker.generation is not None)


def _replay(machine: StateMachine[Any, Any, Any], entries: Iterable[Entry], snapshot: Snapshot | None) -> None:
    applied = 0
    if snapshot is not None:
        machine.load(snapshot.state)
        applied = snapshot.last[1]
    for command, index, _ in entries:
        if index <= applied or command[:1] == CONTROL:
            continue
        if command[:1] != COMMAND:
            raise Corrupt(
                f"entry {index} is of kind {command[:1]!r}, which this release does not know: use a later release"
            )
        machine.apply(command[1:])


class Import(msgspec.Struct, frozen=True):
    """The common beginning of all servers of a new list."""

    chosen: Export
    exports: tuple[Export, ...]
    generation: str  # the new one
    cluster_id: str | None
    missing: tuple[str, ...]  # voters of the old list without an export
    is_majority: bool  # False: forced by -survivor; changes known only to the missing ones are lost


def choose(exports: Sequence[Export], *, survivor: bool) -> Import:
    """Check the exports of one cluster and choose the most complete one; RecoveryRefused if they do not fit.

    With ``survivor`` the operator confirms that the servers without an export are lost for good.
    """
    if not exports:
        raise RecoveryRefused("no export was given: name the files that `recover export` made on the old servers")
    first = exports[0]
    _require_one("clusters", {each.cluster_id for each in exports if each.cluster_id is not None})
    _require_one("generations", {each.generation for each in exports})
    names = [each.node for each in exports]
    if repeated := sorted({name for name in names if names.count(name) > 1}):
        raise RecoveryRefused(f"there are two exports of server {repeated[0]}: give the newer one alone")
    chosen = max(exports, key=lambda each: (each.position, each.node))
    # The disk of a removed server says nothing about a later server of its name.
    voters = {each.node for each in exports if each.voter and each.since >= chosen.removed.get(each.node, 0)}
    missing = tuple(sorted(set(chosen.members) - voters))
    is_majority = 2 * len(missing) < len(chosen.members)
    if not is_majority and not survivor:
        raise RecoveryRefused(_too_few(chosen.members, missing, exports))
    for each in exports:
        if each.position == chosen.position and each.snapshot.state_hash != chosen.snapshot.state_hash:
            raise RecoveryRefused(
                f"servers {each.node} and {chosen.node} hold different states after the same entry {each.position[1]}: "
                "one of them is damaged; find out which one, and leave its export out"
            )
    return Import(
        chosen=chosen,
        exports=tuple(exports),
        generation=next_generation(first.generation, chosen.content),
        cluster_id=next((each.cluster_id for each in exports if each.cluster_id is not None), None),
        missing=missing,
        is_majority=is_majority,
    )


def _require_one(what: str, found: set[str]) -> None:
    if len(found) > 1:
        shown = " and ".join(sorted(each[:80] for each in found))
        raise RecoveryRefused(
            f"the exports are of different {what} ({shown}): give exports of one cluster that were made after its last stop"
        )


def _too_few(servers: tuple[str, ...], missing: tuple[str, ...], exports: Sequence[Export]) -> str:
    count, total = len(servers) - len(missing), len(servers)
    learners = [each.node for each in exports if each.node in missing or each.node not in servers]
    aside = f" (that of {', '.join(learners)} does not count: it had no vote)" if learners else ""
    return (
        f"{count} of {total} servers are exported{aside}, a majority of {total // 2 + 1} is needed: only the others may know some "
        f"acknowledged changes. Export one of {', '.join(missing)} as well; only if they are lost for good, "
        "repeat with -survivor on every server: acknowledged changes that no survivor knows are lost then"
    )


def install(disk: Disk, plan: Import, *, keys: StorageKeys, node: str, names: Collection[str]) -> bool:
    """Import ``plan`` into the directory of ``node`` in the new list ``names``; False if that was done already.

    OSError if a process holds the directory or it cannot be written; RecoveryRefused or Corrupt, with the directory as it
    was, if this server must not import it.
    """
    disk.lock()
    stored = data_dir.stored_marker(disk, keys)
    if stored is not None and not stored.importing and _has_begun(stored):
        if stored.node == node and stored.generation == plan.generation:
            return False
        _require_own(stored, plan, node)
        _require_not_behind(stored, plan)
        has_log = disk.read(JOURNAL_FILE) is not None
        if has_log and stored.has_voters_log and stored.generation == plan.chosen.generation:
            _require_unchanged(DataDir(disk, stored, keys), plan, node)
    snapshot = plan.chosen.snapshot
    data_dir.install(
        disk,
        replace(Marker.of(node, names), generation=plan.generation, cluster_id=plan.cluster_id),
        keys=keys,
        snapshot=plan.chosen.content,
        entries=[snapshot.previous, snapshot.last],
        term=max(each.node_term for each in plan.exports),
    )
    return True


def is_new(disk: Disk, keys: StorageKeys) -> bool:
    """Lock the directory, and return whether it holds nothing of a cluster, or only an interrupted ``begin``."""
    disk.lock()
    stored = data_dir.stored_marker(disk, keys)
    return stored is None or not _has_begun(stored) or (stored.importing and stored.restored)


def begin(
    disk: Disk, state: Iterable[bytes], cluster_id: str | None, *, keys: StorageKeys, node: str, names: Collection[str]
) -> None:
    """Begin the log of a new, locked directory with an encoded state. Only servers with the same state connect."""
    previous, last = (CONTROL, FIRST_INDEX + 1, 1), (CONTROL, FIRST_INDEX + 2, 1)
    content = snapshot_file.encode(previous=previous, last=last, slices=state)
    generation = next_generation(FIRST_GENERATION, content) + RESTORED
    marker = replace(Marker.of(node, names), generation=generation, cluster_id=cluster_id)
    data_dir.overwrite(disk, marker, keys=keys, snapshot=content, entries=[previous, last], term=1)


_MOVE = "move its data directory away first if you need nothing in it"


def _require_own(stored: Marker, plan: Import, node: str) -> None:
    if stored.node != node:
        raise RecoveryRefused(
            f"this data directory belongs to server {stored.node}, this is server {node}: correct node_name or data_dir"
        )
    if stored.cluster_id is not None and plan.cluster_id not in {None, stored.cluster_id}:
        raise RecoveryRefused(
            f"this server belongs to cluster {stored.cluster_id}, the exports are of cluster {plan.cluster_id}: give the "
            f"exports of this cluster, or {_MOVE}"
        )


def _require_not_behind(stored: Marker, plan: Import) -> None:
    """Refuse exports from before the server's last import, and a second import into the same generation."""
    own, exported = stored.generation, plan.chosen.generation
    if own in {None, exported} or generation_number(own) < generation_number(exported):
        return
    raise RecoveryRefused(
        f"this server is of generation {own[:20]}, the exports are of generation {exported[:20]}, and servers of different "
        f"imports never connect: export the servers again; or, to drop the import that was made here, {_MOVE}"
    )


def _require_unchanged(directory: DataDir, plan: Import, node: str) -> None:
    """Refuse to replace a log that holds more than the import, or more than its own export."""
    try:
        journal, _ = directory.load(on_fault=lambda _: None)
    except Unreadable:
        raise
    except Corrupt:
        return  # this log is lost anyway
    own = _position(journal)
    exported = next((each.position for each in plan.exports if each.node == node), None)
    if exported is not None and own != exported:
        raise RecoveryRefused(
            f"server {node} has run since it was exported: its log ends with entry {own[1]} of term {own[0]}, the export with "
            f"entry {exported[1]} of term {exported[0]}; stop all servers and export them again"
        )
    if own > plan.chosen.position:
        raise RecoveryRefused(
            f"the log of server {node} goes further than every export (to entry {own[1]} of term {own[0]}): export this server "
            f"too and give all exports to every server; or, if that entry was never acknowledged, {_MOVE}"
        )


def _position(journal: Journal) -> Position:
    index, term = journal.last
    return term, index
