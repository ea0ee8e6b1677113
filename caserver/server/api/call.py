"""A request as its handler sees it: the server that it runs on, the call, and the reply."""

from __future__ import annotations

import asyncio
import gzip
import re
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import cached_property, lru_cache, partial
from hashlib import sha256

from msgspec import Struct, field
from msgspec.structs import replace

from caserver.common.environment import Clock, Entropy
from caserver.common.text.fields import HOLDER_NAME, HOLDER_NAME_RULE
from caserver.common.text.text_files import decode
from caserver.errors import InvalidQuery, InvalidRequest, Unavailable
from caserver.health.sightings import Sightings
from caserver.pki.effect_report import SECRETS_HOLDER
from caserver.pki.post_quantum.library import TLSLibrary
from caserver.server.acl.permissions import Caller
from caserver.server.api.documents import ca as documents
from caserver.server.api.documents.agent import Reloaded
from caserver.server.api.documents.servers import Cluster, Readiness
from caserver.server.api.leader_watch import LeaderWatch
from caserver.server.api.metrics import Telemetry
from caserver.server.api.options import Options
from caserver.server.api.shared_waits import SharedWaits
from caserver.server.api.signs import Signs
from caserver.server.config.agent_config import AgentConfig
from caserver.server.holders.identity import holder_of
from caserver.server.keys.https_ca import HttpsCA
from caserver.server.node.conditions import Conditions
from caserver.server.node.gate import NodeGate
from caserver.server.node.inventory import Inventory
from caserver.server.node.leaf_cache import LeafCache
from caserver.server.node.leaf_requests import LeafRequests
from caserver.server.node.overload import Overload
from caserver.server.node.receipts import Receipts
from caserver.server.node.snapshots import Backups
from caserver.server.node.survey import Surveyor
from caserver.server.node.to_leader import LeaderClient
from caserver.server.operations.ca import Expiry
from caserver.server.raft.ports import Leadership
from caserver.server.replication.key_change import KeyHistory
from caserver.server.replication.log import Log, Raft
from caserver.server.replication.selectors import links
from caserver.server.state.stored.model import CAState

BLOCKED_MAX = 8192  # blocking queries at once
BODIES_MAX = 16  # in the cache
_GZIP_LEVEL = 6
_LOCAL = ("127.", "::1", "user ")  # beginnings of loopback addresses, and of callers on a Unix socket
_holder_text = lru_cache(maxsize=4096)(holder_of)  # a holder calls again and again; the key is the whole token


class BlockedQueries:
    """Waiting blocking queries: refuses those above ``limit``, cancels all when the server closes."""

    def __init__(self, limit: int = BLOCKED_MAX) -> None:
        self.limit = limit
        self._tasks: set[asyncio.Task[object] | None] = set()

    @contextmanager
    def slot(self) -> Iterator[None]:
        """Count the current task as waiting; Unavailable above the limit."""
        if len(self._tasks) >= self.limit:
            raise Unavailable("too many blocking queries are waiting on this server; ask another server or poll")
        task = asyncio.current_task()
        self._tasks.add(task)
        try:
            yield
        finally:
            self._tasks.discard(task)

    @property
    def count(self) -> int:
        """Number of waiting queries."""
        return len(self._tasks)

    def cancel(self) -> None:
        """Cancel every waiting query."""
        for task in self._tasks:
            if task is not None:
                task.cancel()


class Body:
    """Bytes of an answer; compressed at most once."""

    def __init__(self, plain: bytes) -> None:
        self.plain = plain

    @cached_property
    def gzipped(self) -> bytes:
        """The same bytes as one gzip member without a time stamp."""
        return gzip.compress(self.plain, _GZIP_LEVEL, mtime=0)


class BodyCache:
    """Rendered bodies; a key must determine the bytes."""

    def __init__(self) -> None:
        self._bodies: dict[object, Body] = {}

    def __contains__(self, key: object) -> bool:
        return key in self._bodies

    def get(self, key: object, build: Callable[[], bytes]) -> Body:
        """Return the body of ``key``; build it at the first call."""
        body = self._bodies.get(key)
        if body is None:
            if len(self._bodies) >= BODIES_MAX:
                self._bodies.clear()
            body = self._bodies[key] = Body(build())
        return body


class SharedReplies:
    """Replies that depend only on a key, and on the state, the leadership and the settings of this server."""

    def __init__(self) -> None:
        self._state = self._leadership = self._settings = object()
        self._replies: dict[object, Reply] = {}

    def get[Key](
        self, node: NodeView, state: CAState, key: Key, build: Callable[[NodeView, CAState, Key], Reply]
    ) -> Reply:
        """Return ``build(node, state, key)``. It runs again when one of the three immutable values was replaced."""
        leadership, settings = node.log.leadership, node.settings()
        if state is not self._state or leadership is not self._leadership or settings is not self._settings:
            self._state, self._leadership, self._settings, self._replies = state, leadership, settings, {}
        reply = self._replies.get((build, key))
        if reply is None:
            reply = self._replies[build, key] = replace(build(node, state, key), is_shared=True)
        return reply


class LocalIndex:
    """Selects the index for blocking queries on facts that are not replicated; it grows when they change.

    Each server counts for itself. The same facts have the same index, so ``Log.changed`` can wait for another one.
    """

    def __init__(self, facts: Callable[[CAState, Leadership], object]) -> None:
        self._select = facts
        self._seen: object = None
        self._index = 1  # the first call makes it 2, which Consul's Go test kit waits for

    def __call__(self, state: CAState, leadership: Leadership) -> int:
        """Note the present facts, and return the index."""
        facts = self._select(state, leadership)
        if facts != self._seen:
            self._seen, self._index = facts, max(self._index + 1, state.index)
        return self._index


def _members(state: CAState, leadership: Leadership) -> object:
    """Select what the catalog shows of the servers."""
    return links(state, leadership), [(name, str(leadership.addresses.get(name))) for name in leadership.servers]


class NodeView(Struct, frozen=True):
    """Parts of this server that handlers use."""

    log: Log
    leader: LeaderClient
    leaf_cache: LeafCache
    leaf_requests: LeafRequests
    overload: Overload
    inventory: Inventory
    receipts: Receipts
    surveyor: Surveyor
    status_index: LocalIndex
    gate: NodeGate
    clock: Clock
    entropy: Entropy
    node_name: str
    https_ca: HttpsCA
    settings: Callable[[], AgentConfig]  # in force now
    reload: Callable[[], Awaitable[Reloaded]]  # read them again; ReloadFailed
    serves_ca: Callable[[], bool]  # the cluster has a CA, or this server would create one
    ready: Callable[[], Readiness]
    certificates: Callable[[], Sequence[Expiry]]  # of this server's listeners
    expiries: Callable[[], Sequence[Expiry]]  # all that this server knows
    raft: Raft
    backups: Backups
    telemetry: Telemetry
    libraries: Callable[[], Awaitable[Mapping[str, TLSLibrary | None]]]  # of all servers
    conditions: Conditions
    key_history: Callable[[], KeyHistory] = KeyHistory
    blocked: BlockedQueries = field(default_factory=BlockedQueries)
    leader_watch: LeaderWatch = field(default_factory=LeaderWatch)
    waits: SharedWaits = field(default_factory=SharedWaits)
    sightings: Sightings = field(default_factory=Sightings)
    signs: Signs = field(default_factory=Signs)
    servers_index: LocalIndex = field(default_factory=partial(LocalIndex, _members))
    bodies: BodyCache = field(default_factory=BodyCache)
    replies: SharedReplies = field(default_factory=SharedReplies)
    requests: Counter[tuple[str, str, int]] = field(default_factory=Counter)  # (path, method, status) -> answers

    @property
    def cluster(self) -> Cluster:
        """Facts about the cluster for documents about its servers."""
        config, leadership = self.settings(), self.log.leadership
        addresses = {self.node_name: (config.own_address, config.ports.server)}  # of a server without `peer` blocks
        addresses |= {name: (each.host, each.port) for name, each in leadership.addresses.items()}
        return Cluster(config.datacenter, addresses, len(leadership.servers), acls=self.gate.mode.enabled)


class Call(Struct, frozen=True):
    """One request as a handler sees it."""

    options: Options
    remote: str
    body: bytes = b""
    tail: str = ""  # decoded rest of the path, behind that of the route
    on_block: Callable[[], None] = lambda: None  # call it before the request waits for a change
    send_sign: Callable[[bytes], None] | None = None  # writes a sign of life; None if the client takes none
    has_client: Callable[[], bool] = lambda: True  # false if the client of a write has gone; its handler runs on

    @property
    def text(self) -> str:
        """The body as text. It may be the content of a file, with a byte order mark or in UTF-16."""
        return decode(self.body)

    def caller(self, node: NodeView) -> Caller:
        """Return the identity that requests to the leader carry."""
        return Caller(token=self.options.token, source=f"{node.node_name} {self.remote}")

    def writer(self, node: NodeView, request: object, *subject: object) -> Caller:
        """Return the caller of a write that acts once for each ``Idempotency-Key``.

        Only the same request of the same token gets the first result. ``subject`` is what only the path says about it.
        Not for a write that answers with a secret, which each attempt draws anew.
        """
        caller, options = self.caller(node), self.options
        if not options.idempotency_key:
            return caller
        token = options.token and options.token.reveal()
        same = ascii((options.idempotency_key, token, type(request).__name__, options.flags, self.body, *subject))
        return replace(caller, request_id=sha256(same.encode()).hexdigest()[:32])

    @property
    def address(self) -> str:
        """The IP address of the caller, or its user on a Unix socket."""
        return (self.remote.rpartition(":")[0] or self.remote).removeprefix("::ffff:")

    def has_local_address(self, node: NodeView) -> bool:
        """Whether ``address`` would mean another machine at another server."""
        return self.address.startswith(_LOCAL) and not node.settings().own_address.startswith(_LOCAL)

    def holder(self, node: NodeView) -> str:
        """Name the caller as the holder of a leaf."""
        address = f"{self.address} of {node.node_name}" if self.has_local_address(node) else self.address
        name = self.options.flags.get("holder", "")
        if (own := name.removeprefix(SECRETS_HOLDER)) and not HOLDER_NAME.fullmatch(own):
            raise InvalidQuery(f"Invalid holder; use {HOLDER_NAME_RULE}")
        try:
            return _holder_text(node.gate.token(Caller(self.options.token)), address, node.log.state.level, name)
        except Unavailable:  # tokens cannot be checked, which does not matter while ACLs are off
            return holder_of(None, address, name=name)

    def is_pretty(self, node: NodeView) -> bool:
        """Whether the answer is indented."""
        return self.options.pretty or node.settings().dev

    def check_datacenter(self, node: NodeView) -> None:
        """Raise InvalidRequest for another datacenter."""
        if self.options.datacenter and self.options.datacenter != node.settings().datacenter:
            raise InvalidRequest("No path to datacenter")

    def check_namespace(self) -> None:
        """Raise InvalidQuery for a namespace: there are none, and the request must not apply to everything instead."""
        if self.options.namespace_fault:
            raise InvalidQuery(self.options.namespace_fault)


class Reply(Struct, frozen=True, eq=False):
    """Answer of a handler; a body is JSON unless ``content_type`` says otherwise."""

    body: Body | None = None
    headers: Mapping[str, str] = field(default_factory=dict)
    content_type: str = "application/json"
    status: int = 200
    pieces: Sequence[bytes] | None = None  # body to send in chunks, without compression
    cuts: re.Pattern[bytes] | None = None  # one group; splits a long body so that parts equal those of other answers
    is_shared: bool = False  # many requests get this same object, so its encoding is kept; it has no ETag and no secret
    on_end: Callable[[bool], None] | None = None  # learns whether the client was still there to get the reply


def json_reply(
    node: NodeView, call: Call, document: object, headers: Mapping[str, str] | None = None, status: int = 200
) -> Reply:
    """Render a document as the caller asked."""
    return Reply(Body(documents.render(document, pretty=call.is_pretty(node))), headers or {}, status=status)
