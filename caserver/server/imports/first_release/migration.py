"""Converts the data directory or an export of one server of release 8dec811, without the other servers.

Entries cannot be converted one by one: ``apply`` has changed, so servers with different snapshots would reach different states.
Each server turns its whole log into one snapshot instead. The more recent the log, the higher the index of that snapshot.
The first election waits for all servers, and only the one with the highest index campaigns (``raft/members.py``). Its log held
every committed entry, by the rule that elections rest on. It sends its snapshot to the others, so all have the same bytes.
"""

from __future__ import annotations

from msgspec.structs import replace

from caserver.errors import Corrupt
from caserver.server.config.acl_settings import ACLSettings
from caserver.server.imports.first_release.files import Server, is_former, read_directory, read_export
from caserver.server.imports.first_release.states import reading
from caserver.server.internode.membership import FIRST_GENERATION, next_generation
from caserver.server.keys.bootstrap_secret import FILE as BOOTSTRAP_SECRET_FILE
from caserver.server.keys.bundles import OfflineKeys
from caserver.server.raft.entries import CONTROL
from caserver.server.raft.ports import Disk
from caserver.server.raft.storage import data_dir, snapshot_file
from caserver.server.raft.storage.data_dir import MIGRATED, Marker
from caserver.server.raft.storage.file_names import JOURNAL_FILE, MARKER_FILE, SNAPSHOT_FILE
from caserver.server.raft.storage.recovery import EXPORT, Export
from caserver.server.state.machine.codec import decode_state, encode_state
from caserver.server.state.machine.sealing import sealed_values
from caserver.server.state.stored.acl import ACLMode
from caserver.server.state.stored.model import CAState

KEPT = ".8dec811"  # ending of the former files
_FILES = (MARKER_FILE, JOURNAL_FILE, SNAPSHOT_FILE)
_TERM_WEIGHT = 1_000_000  # more than the uncommitted entries of any log, so that a later term always ranks higher
_GAP = 3  # between the indexes of two servers: a log begins with two entries, and none may be in another log


def migrate(disk: Disk, keys: OfflineKeys, *, node: str, acl: ACLSettings | None) -> CAState | None:
    """Convert the directory of a stopped server and return its state; None if it needs no conversion.

    ``acl`` is None if the operator confirms that ACLs were off. Corrupt: nothing was changed. After an OSError or a crash no
    server of this release starts on the directory, and another call completes the work.
    """
    disk.lock()
    ending = ""
    if not is_former(disk.read(MARKER_FILE)):
        stored = data_dir.stored_marker(disk, keys.storage)
        if stored is None:
            raise Corrupt(f"there is no {MARKER_FILE} here, no server has run on it: give the data_dir of a server")
        if not (stored.migrated and stored.importing):
            return None
        ending = KEPT
    if disk.read(BOOTSTRAP_SECRET_FILE) is not None:
        raise Corrupt(
            f"{BOOTSTRAP_SECRET_FILE} shows that a later release ran here, so somebody has replaced the data since. "
            "Only if you went back to release 8dec811 yourself, remove that file and migrate again"
        )
    former = {name: disk.read(name + ending) for name in _FILES}
    with reading("the data directory"):
        server = read_directory(former[MARKER_FILE] or b"", former[JOURNAL_FILE], former[SNAPSHOT_FILE])
        if server.node != node:
            raise Corrupt(f"this data directory belongs to server {server.node}, not {node}: correct node_name")
        export = _converted(server, keys, acl)
    snapshot = export.snapshot
    state = decode_state(snapshot.state)
    for name, content in former.items():
        disk.replace(name + KEPT, content)
    marker = Marker(node, export.members, export.generation, cluster_id=export.cluster_id if export.voter else None)
    entries = [snapshot.previous, snapshot.last]
    data_dir.overwrite(disk, marker, keys=keys.storage, snapshot=export.content, entries=entries, term=export.node_term)
    return state


def any_export(content: bytes, keys: OfflineKeys, acl: ACLSettings | None) -> Export:
    """Read a current export, or convert one of release 8dec811; Corrupt if it is invalid. ``acl`` as in ``migrate``."""
    if not is_former(content):
        return Export.decode(content, keys.storage.for_file(EXPORT))
    with reading("the export"):
        return _converted(read_export(content), keys, acl)


def _converted(server: Server, keys: OfflineKeys, acl: ACLSettings | None) -> Export:
    state = _with_mode(server.state, acl)
    for name, value in sealed_values(state).items():
        keys.verifier.verify(name, value)
    # Equal logs get different indexes, too: their conversions depend on the snapshot and the settings of each server.
    rank = (server.term * _TERM_WEIGHT + server.index + 1) * len(server.members) - server.members.index(server.node)
    previous, last = ((CONTROL, index, server.term) for index in (rank * _GAP - 1, rank * _GAP))
    generation = server.generation or FIRST_GENERATION
    return Export(
        node=server.node,
        members=server.members,
        generation=next_generation(generation, generation.encode()) + MIGRATED,
        cluster_id=server.cluster_id,
        voter=server.voter,
        node_term=server.node_term,
        content=snapshot_file.encode(previous=previous, last=last, slices=encode_state(state)),
    )


def _with_mode(state: CAState, acl: ACLSettings | None) -> CAState:
    """Store the ACL mode of the settings, so that it holds from the first request on, with any later file."""
    if acl is not None and acl.enabled:
        return replace(state, acl=replace(state.acl, mode=ACLMode(enabled=True, default_allow=acl.default_allow)))
    if acl is not None and state.acl.tokens:
        raise Corrupt(
            "the data holds ACL tokens, but acl.enabled is false in this configuration: give the file with the acl block, "
            "or add -without-acls if the cluster runs without ACLs"
        )
    return state
