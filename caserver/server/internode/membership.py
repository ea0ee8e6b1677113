"""Cluster membership: the hello that opens every link, and the checks that refuse servers of another cluster.

Two servers connect only if their generation, the list of names that it began with, and their cluster ID are equal: otherwise
two leaders could be elected. Later changes of the list are in the log. A learner without data adopts generation and names
from its first peer that is not empty. Releases may differ, if both know the cluster level.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Callable, Collection
from typing import Annotated, Protocol

import msgspec

from caserver.common.environment import release
from caserver.errors import Corrupt
from caserver.server.internode.addresses import ServerAddress
from caserver.server.internode.releases import UNKNOWN, Release, both_releases
from caserver.server.state.stored.level_numbers import FIRST_LEVEL, HIGHEST_LEVEL

PROTOCOL = 3  # of the messages between servers at the first level
FIRST_FRAMES = 6  # version of the forwarded requests of a server that announces none
RESTORED = "-restored"  # ends a generation that `server -restore` began
_JUST_RESTORED = (
    "; only if you are restoring both as one cluster, one of them did not begin with the same snapshot (move the files out of "
    "its data_dir, and give -restore the same file and ca_config)"
)
# Only the operator knows whose data counts: a restore begins the numbers anew, and servers with old disks elect a leader, too.
_CHOOSE_DATA = (
    "they differ in a `caserver recover import` or a restore, and you can keep the data of only one side. Changes that only the "
    "other side has are lost, also rotations and revocations: first save a backup of each side that has a leader, and "
    "afterwards repeat those changes. If the latest import or restore was intended, keep the side that got it, even if only the "
    "other has a leader; if it was a mistake, keep the other side. Stop only the servers that you do not keep, and move the files "
    "out of their data_dir to a safe place. If the kept side has a leader, start them with -rejoin. If it has never had a leader "
    "since its import or restore, import the same exports on them, or give -restore the same file and ca_config. "
    "Otherwise follow: caserver help lost-majority"
)
FIRST_GENERATION = "0"  # later ones are made by `caserver recover import`: number and hash of the state
HELLO_BYTES_MAX = 4096
_Text = Annotated[str, msgspec.Meta(min_length=1, max_length=512)]


class Hello(msgspec.Struct, frozen=True):
    """Opens every link; a JSON object. Readers ignore unknown fields, so later versions can add some."""

    protocol: int
    node: _Text  # name of the sender
    to: _Text  # name of the server that it wants to reach
    names: _Text  # digest of the servers that the generation began with
    generation: _Text | None = None  # None: a learner that lost its data and has not met its cluster yet
    cluster_id: _Text | None = None  # None until the CA is initialized
    release: _Text | None = None  # of caserver; for operators to read
    level: int = FIRST_LEVEL  # the highest that the sender knows
    cluster_level: int = FIRST_LEVEL  # in the sender's state
    frames: int = FIRST_FRAMES  # version of its forwarded requests
    first_servers: tuple[_Text, ...] = ()  # the names in ``names``; release 0.1.0 sends none
    address: ServerAddress | None = None  # in the sender's own ``peer`` block
    empty: bool = False  # it waits to form a new cluster, maybe only because -rejoin was forgotten
    since: int | None = None  # index at which the sender got its vote; None if it has not
    removed_at: int = 0  # index at which the name ``to`` was last removed, as far as the sender knows
    process: str = ""  # random; it tells two processes of one server apart
    twins: tuple[_Text, ...] = ()  # the addresses of two processes that both run as ``to``

    def encode(self) -> bytes:
        """Return the bytes of this hello."""
        return msgspec.json.encode(self)

    @classmethod
    def decode(cls, payload: bytes) -> Hello:
        """Read the output of ``encode``; ValueError for anything else."""
        try:
            return msgspec.json.decode(payload, type=cls)
        except (ValueError, RecursionError) as exc:
            raise ValueError(f"an invalid hello: {exc}") from exc


def generation_number(generation: str) -> int:
    """Return how many imports led to ``generation``; ValueError if it is invalid."""
    number, _, content = generation.partition(":")
    if not number.isascii() or not number.isdigit() or (int(number) > 0) != bool(content):
        raise ValueError(f"{generation[:80]!r} is not a generation")
    return int(number)


def next_generation(generation: str, content: bytes) -> str:
    """Return the next generation, which depends on ``content``: servers with different imports never connect."""
    return f"{generation_number(generation) + 1}:{hashlib.sha256(content).hexdigest()}"


def names_digest(names: Collection[str]) -> str:
    """Return the SHA-256 (hex) of the sorted server names."""
    return hashlib.sha256(json.dumps(sorted(set(names))).encode()).hexdigest()


class Removals(Protocol):
    """The removed servers. A removal concerns the process that had got its vote before, not a later one of that name."""

    @property
    def since(self) -> int | None:
        """Index at which this server got its vote; None if it has not."""

    def removed_at(self, name: str) -> int:
        """Return the index of the latest committed removal of a name; 0 if there is none."""

    def hear_removal(self, index: int) -> None:
        """Note that the name of this server was removed at ``index``."""


class Membership:
    """The cluster of this server. Only the Raft thread uses it."""

    def __init__(
        self,
        names: Collection[str],
        generation: str | None = FIRST_GENERATION,
        *,
        cluster_id: str | None = None,
        learned: Callable[[str, tuple[str, ...]], None] | None = None,
        is_empty: Callable[[], bool] = lambda: False,
    ) -> None:
        """``generation`` is None for a learner without data; ``learned`` is called with the one and the names that it adopts."""
        self._names = tuple(sorted(set(names)))
        self._generation = generation
        self._cluster_id = cluster_id
        self._learned, self._is_empty = learned, is_empty
        self._heard: dict[str, Hello] = {}  # the latest hello of each peer
        self.release = Release(release(), HIGHEST_LEVEL)
        self.cluster_level = FIRST_LEVEL
        self.frames = FIRST_FRAMES
        self.removals: Removals | None = None  # set once the log is open

    @property
    def digest(self) -> str:
        """Digest of the servers that the generation began with."""
        return names_digest(self._names)

    @property
    def generation(self) -> str | None:
        """Generation of the cluster; None until a learner without data meets a peer."""
        return self._generation

    @property
    def cluster_id(self) -> str | None:
        """ID of the cluster; None until it is initialized."""
        return self._cluster_id

    def adopt(self, cluster_id: str) -> None:
        """Store the ID of the cluster; Corrupt if this server already belongs to another one."""
        if self._cluster_id not in {None, cluster_id}:
            raise Corrupt(
                f"this server belongs to cluster {self._cluster_id}, but received the state of cluster {cluster_id}; "
                f"two clusters share a cluster_secret and server names: correct the `peer` addresses"
            )
        self._cluster_id, self._generation = cluster_id, self._generation or FIRST_GENERATION

    def hello(self, node: str, *, to: str, address: ServerAddress | None = None) -> Hello:
        """Return the hello of this server ``node`` for the server ``to``."""
        return Hello(
            protocol=_protocol(self.cluster_level),
            node=node,
            to=to,
            names=self.digest,
            generation=self._generation,
            cluster_id=self._cluster_id,
            release=self.release.version,
            level=self.release.level,
            cluster_level=self.cluster_level,
            frames=self.frames,
            first_servers=self._names,
            address=address,
            empty=self._is_empty(),
            since=self.removals.since if self.removals else None,
            removed_at=self.removals.removed_at(to) if self.removals else 0,
        )

    def check(self, hello: Hello) -> str | None:
        """Return why the sender of ``hello`` belongs to another cluster, or None if it belongs to this one."""
        if conflict := self._conflict(hello):
            return conflict
        restored = any(str(each).endswith(RESTORED) for each in (hello.generation, self._generation))
        if _differ(hello.cluster_id, self._cluster_id):
            return (
                f"it belongs to cluster {hello.cluster_id}, this server to cluster {self._cluster_id}: "
                f"correct the `peer` addresses, and give each cluster its own cluster_secret{_JUST_RESTORED if restored else ''}"
            )
        if _differ(hello.generation, self._generation):
            return (
                f"it has generation {hello.generation}, this server has generation {self._generation}: {_CHOOSE_DATA}"
            )
        one_adopts = hello.first_servers and (hello.generation is None) != (self._generation is None)
        if hello.names != self.digest and (not one_adopts or hello.empty or self._is_empty()):
            return (
                f"its list of servers (digest {hello.names[:12]}) differs from this server's (digest {self.digest[:12]}): a "
                "new cluster needs the same `peer` names on every server; to join a running one, start an empty server "
                "with -rejoin or join_existing"
            )
        if self.removals and hello.since is not None and hello.since < self.removals.removed_at(hello.node):
            return "it was removed from this cluster: stop it"
        return None

    def _conflict(self, hello: Hello) -> str:
        """Return why the release of the sender and this one cannot work together; empty if they can."""
        same = "run the same release of caserver on both"
        if hello.cluster_level > self.release.level:
            cause = (
                f"the cluster is at level {hello.cluster_level}, which this server does not know: upgrade this server"
            )
        elif hello.protocol == 1:
            cause = f"it speaks protocol 1: stop it, upgrade it and convert its data with `caserver migrate`, to {same}"
        elif hello.protocol != _protocol(hello.cluster_level):
            cause = f"it speaks protocol {hello.protocol}, this server {_protocol(hello.cluster_level)}: {same}"
        elif hello.level < self.cluster_level:
            cause = (
                f"the cluster is at level {self.cluster_level}, which {hello.node} does not know: upgrade {hello.node}"
            )
        elif hello.frames != self.frames:
            cause = f"it forwards requests in version {hello.frames}, this server in {self.frames}: {same}"
        else:
            return ""
        return f"{both_releases(hello.node, hello.release)}; {cause}"

    def hear(self, hello: Hello) -> None:
        """Note the release of an authenticated peer, also of one that ``check`` refuses."""
        self._heard[hello.node] = hello

    def lose(self, peer: str) -> None:
        """Forget the conflict with a peer that no longer answers."""
        if peer in self._heard and self._conflict(self._heard[peer]):
            del self._heard[peer]

    def releases(self, node: str) -> dict[str, Release]:
        """Return the release of this server ``node``, and the latest one that each peer announced."""
        return {node: self.release} | {
            name: Release(each.release or UNKNOWN, each.level, self._conflict(each))
            for name, each in self._heard.items()
        }

    def meet(self, hello: Hello) -> None:
        """Learn from an accepted peer: the generation and its first names if this server has none, or its removal."""
        if self.removals is not None:
            self.removals.hear_removal(hello.removed_at)
        if self._generation is None and hello.generation is not None and not hello.empty:
            names = hello.first_servers or self._names
            if self._learned is not None:
                self._learned(hello.generation, names)
            self._generation, self._names = hello.generation, names


def _protocol(cluster_level: int) -> int:
    """Return the protocol of a level. It rises with the level, because release 0.1.0 checks no other version."""
    return PROTOCOL + cluster_level - FIRST_LEVEL


def _differ(theirs: str | None, ours: str | None) -> bool:
    return theirs is not None and ours is not None and theirs != ours
