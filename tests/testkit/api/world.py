"""Run a server in this process, with its HTTP API on a loopback port and a fake Raft log."""

from __future__ import annotations

import asyncio
import base64
import ssl
import zlib
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any

from msgspec.structs import replace

from caserver.common.note_codes import NoteCode
from caserver.common.notes import Note
from caserver.errors import CaserverError, NotLeader, ReloadFailed
from caserver.server.api.call import NodeView
from caserver.server.api.documents.agent import KeptSetting, Reloaded
from caserver.server.api.serving.server import ApiServer, Listener
from caserver.server.config.acl_settings import ACLSettings
from caserver.server.config.agent_config import AgentConfig
from caserver.server.daemon.assembly import Server
from caserver.server.daemon.health import Validity
from caserver.server.internode.addresses import ServerAddress
from caserver.server.internode.releases import Release
from caserver.server.keys.keyring import Keyring
from caserver.server.node.frames import decode_request, encode_answer
from tests.testkit.builders.formats import parse_initial
from tests.testkit.doubles.fake_raft import ChangingRaft
from tests.testkit.doubles.fakes import FakeLog, FakeReset, ManualClock, SeededEntropy, settle
from tests.testkit.rigs.assembled import OFF, assembled
from tests.testkit.rigs.nodes import WithoutHandshakes
from tests.testkit.waiting import HANG_LIMIT

CLUSTER_ID = "838f036d-2872-2c69-9558-34f8baacf38a"
KEYRING = Keyring([bytes(range(32))])
START = datetime(2026, 11, 23, 12, 0, 0, tzinfo=UTC)
PEERS = {"n1": ("127.0.0.1", 18611), "n2": ("127.0.0.1", 18621), "n3": ("127.0.0.1", 18631)}
_LOADED: dict[str, AgentConfig] = {}  # by their flags; loading takes a quarter of the start of a server


@dataclass
class Response:
    """One HTTP answer. Its body may be compressed."""

    status: int
    headers: dict[str, str]
    body: bytes

    @property
    def text(self) -> str:
        """Return the decompressed body."""
        plain = self.body
        if self.headers.get("Content-Encoding") == "gzip":
            plain = zlib.decompress(self.body, wbits=31)
        return plain.decode()


class LocalHop:
    """Fake connection to the other servers, which run in this process, too."""

    def __init__(self) -> None:
        self.servers: dict[str, Server] = {}
        self.sent = 0
        self.before: Callable[[], object] = lambda: None  # called before each frame
        self.alter_request = self.alter_answer = lambda frame: frame  # as another release would

    async def send(self, node: str, frame: bytes, deadline: float) -> bytes:
        self.sent += 1
        self.before()
        if node not in self.servers:
            raise NotLeader(f"{node} cannot be reached")
        level = self.servers[node].node.log.state.level
        try:
            caller, request = decode_request(self.alter_request(frame))
            return bytes(self.alter_answer(encode_answer(await self.servers[node].execute(caller, request), level)))
        except CaserverError as exc:
            return bytes(self.alter_answer(encode_answer(exc, level)))


@dataclass
class Reloads:
    """Count reloads. If ``fault`` is set, raise it."""

    count: int = 0
    fault: ReloadFailed | None = None

    async def reload(self) -> Reloaded:
        self.count += 1
        if self.fault is not None:
            raise self.fault
        return Reloaded(
            ("log_level",), (KeptSetting.of("ports", Note(NoteCode.RESTART_SERVER, "restart the agent to use it")),)
        )


@dataclass
class World:
    """A running server, with the fakes that a test controls."""

    log: FakeLog  # of the server under test
    leader_log: FakeLog
    clock: ManualClock
    server: ApiServer  # a test that replaces it must close this one
    node: NodeView
    hop: LocalHop
    rafts: dict[str, ChangingRaft]
    reloads: Reloads
    reset: FakeReset

    async def fetch(
        self, method: str, path: str, headers: dict[str, str] | None = None, body: bytes = b"", *, advance: float = 0.0
    ) -> Response:
        """Send one request on a new connection. Until the answer, advance the clock by up to ``advance`` seconds."""
        host, port = self.server.addresses[0]
        lines = {"Host": f"{host}:{port}", "Connection": "close"} | (headers or {})
        if body or method in {"PUT", "POST"}:
            lines["Content-Length"] = str(len(body))
        head = (
            f"{method} {path} HTTP/1.1\r\n" + "".join(f"{name}: {value}\r\n" for name, value in lines.items()) + "\r\n"
        )
        reader, writer = await asyncio.open_connection(host, port)
        writer.write(head.encode() + body)
        exchange = asyncio.ensure_future(reader.read())
        passed = 0.0
        while not exchange.done() and passed < advance:
            await asyncio.wait((exchange,), timeout=0.005)
            await self.clock.advance(0.25)
            passed += 0.25
        try:
            return parsed(await asyncio.wait_for(exchange, HANG_LIMIT))
        finally:
            await closed(writer)


async def waiting(world: World, path: str) -> asyncio.Task[Response]:
    """Start a blocking query, and wait until it blocks."""
    asked = asyncio.ensure_future(world.fetch("GET", path))
    async with asyncio.timeout(HANG_LIMIT):
        while not world.node.blocked.count:  # noqa: ASYNC110 - the count has no event to await
            await asyncio.sleep(0.001)
    return asked


async def closed(writer: asyncio.StreamWriter) -> None:
    """Close a connection and wait until it is closed."""
    writer.close()
    try:
        with suppress(ConnectionError):
            await writer.wait_closed()
    except ssl.SSLError as exc:
        if exc.reason != "APPLICATION_DATA_AFTER_CLOSE_NOTIFY":  # an answer may still be under way
            raise


def parsed(raw: bytes) -> Response:
    """Parse an HTTP/1.1 answer."""
    head, _, body = raw.partition(b"\r\n\r\n")
    status_line, *lines = head.decode().split("\r\n")
    headers = dict(line.split(": ", 1) for line in lines)
    return Response(int(status_line.split(" ")[1]), headers, body)


@asynccontextmanager
async def running(
    *,
    dev: bool = True,
    enabled: bool = True,
    node: str = "n1",
    leader: str = "n1",
    cluster_id: str = CLUSTER_ID,
    config: dict[str, object] | None = None,
    acl: ACLSettings = OFF,
    certificate: Validity | None = None,
    releases: dict[str, Release] | None = None,
    seed: int = 1,
    start: datetime = START,
    clock: ManualClock | None = None,
    keyring: Keyring = KEYRING,
    flags: dict[str, object] | None = None,
    parts_of: Callable[[str], dict[str, Any]] = lambda _: {},
    **parts: Any,
) -> AsyncIterator[World]:
    """Run the server ``node`` in a cluster with this leader. With Connect enabled, its CA is initialized.

    ``certificate`` is the validity of the HTTPS certificates. With it, all servers run. ``flags`` are further settings,
    ``parts`` further arguments of the assembly, and ``parts_of`` returns those of one server.
    """
    clock = clock or ManualClock(start)
    entropy, hop, reset, reloads = SeededEntropy(seed), LocalHop(), FakeReset(), Reloads()
    leader_log = FakeLog(leader)
    log = leader_log if leader_log.node == node else leader_log.elsewhere(node)
    others = [leader_log.elsewhere(name) for name in PEERS if certificate and name not in {node, leader}]
    tasks = []
    rafts: dict[str, ChangingRaft] = {}
    logs = {leader_log, log, *others}
    settings = {
        each.node: replace(_settings(each.node, flags or {}, dev=dev, enabled=enabled), acl=acl) for each in logs
    }
    for each in logs:
        each.links = {} if dev else {name: True for name in PEERS if name != each.node}
        each.releases = releases or {}
        each.addresses = {} if dev else {name: ServerAddress(*address) for name, address in PEERS.items()}
        raft = rafts[each.node] = ChangingRaft(each, () if dev else tuple(PEERS))
        own = hop.servers[each.node] = assembled(
            each,
            raft=raft,
            hop=hop,
            config=replace(settings[each.node], data_dir=None),  # the API shows the directory, but nothing is stored
            keyring=keyring,
            clock=clock,
            entropy=entropy,
            workers=WithoutHandshakes(),
            initial=replace(parse_initial("consul", config or {}), cluster_id=cluster_id) if enabled else None,
            reset=reset,
            reload=reloads.reload,
            certificate=lambda: certificate,
            **parts | parts_of(each.node),
        )
        names = ("authority", "leaf cache", "leader watch") if each is log else ("authority", "leader watch")
        tasks += [asyncio.ensure_future(own.background[name]()) for name in names]
    view = replace(hop.servers[node].node, settings=lambda: settings[node])
    server = ApiServer(view, [Listener("127.0.0.1", 0)])
    await server.start()
    await _initialized(log, clock, enabled=enabled)
    world = World(log, leader_log, clock, server, view, hop, rafts, reloads, reset)
    try:
        yield world
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        await world.server.close()


def _settings(node: str, others: dict[str, object], *, dev: bool, enabled: bool) -> AgentConfig:
    flags: dict[str, object] = {
        "dev": dev,
        "node_name": node,
        "connect.enabled": enabled,
        "ports.server": PEERS[node][1],
    }
    if not dev:
        peers = {
            name: {"address": host, "server_port": port, "forward_port": port + 3}
            for name, (host, port) in PEERS.items()
        }
        flags |= {"data_dir": "c6/d1", "peer": peers, "cluster_secret": base64.b64encode(bytes(range(32))).decode()}
    flags |= others
    key = repr(flags)
    if key not in _LOADED:
        _LOADED[key] = AgentConfig.load([], flags=flags, environ={}, hostname=node)
    return _LOADED[key]


async def _initialized(log: FakeLog, clock: ManualClock, *, enabled: bool) -> None:
    for _ in range(100):
        await settle()
        if not enabled or log.state.active_root is not None:
            return
        await clock.advance(0.1)
    raise AssertionError("the CA was not initialized in time")
