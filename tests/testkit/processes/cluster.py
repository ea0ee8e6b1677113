"""Real servers: ``caserver agent`` processes on free loopback ports.

Closing the cluster ends every process. If this program dies first, the kernel ends them.
"""

from __future__ import annotations

import atexit
import base64
import contextlib
import http.client
import json
import os
import random
import shutil
import signal
import socket
import ssl
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from types import TracebackType
from typing import IO, Any, ClassVar, Self

from tests.testkit.processes.preloaded import Fork, Templates
from tests.testkit.waiting import HANG_LIMIT

ROOT = Path(__file__).resolve().parents[3]
WITHOUT_RICH = {"PYTHONPATH": str(ROOT / "tests/testkit/processes/without_rich")}
LOOPBACK = "127.0.0.1"
CONFIGURATION = "/v1/connect/ca/configuration"
PEER = "/v1/operator/raft/peer"
MANAGEMENT = "6c1fa2f8-7f7c-4b3b-9b0c-1d8f8d4e2a57"  # the management token of clusters with ACL_SETTINGS
ACL_SETTINGS = {"enabled": True, "default_policy": "deny", "tokens": {"initial_management": MANAGEMENT}}
ENDS_WITHIN = 60.0  # seconds that a server may take to stop; after them, closing the cluster kills it
HELD_FOR = 30  # seconds that a request waits for a leader
RAFT_MULTIPLIER = 2  # no needless elections on a busy machine
POLL = 0.05  # seconds between two probes
SLOW_POLL = 0.3  # for probes that cost much, such as handshakes and queries of Prometheus
SECRET_BYTES = 32
LOG_TAIL = 60  # lines shown of each node when something fails

Process = subprocess.Popen[bytes] | Fork


class NotInTime(AssertionError):
    """An event did not happen in time."""


def wait_for[Value](
    event: str, probe: Callable[[], Value | None], *, within: float = HANG_LIMIT, poll: float = POLL
) -> Value:
    """Call ``probe`` until it returns a value other than None, and return that value."""
    end = time.monotonic() + within
    while (value := probe()) is None:
        if time.monotonic() > end:
            raise NotInTime(f"waited {within:g} s for {event}")
        time.sleep(poll)
    return value


_claims: dict[int, socket.socket] = {}  # UDP sockets of the ports that this program gave out


def is_free(port: int) -> bool:
    with socket.socket() as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        with contextlib.suppress(OSError):
            probe.bind((LOOPBACK, port))
            return True
    return False


def _claimed(port: int) -> bool:
    """Reserve a port against other test programs by binding its UDP twin, which no server needs."""
    claim = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
    try:
        claim.bind((LOOPBACK, port))
    except OSError:
        claim.close()
        return False
    _claims[port] = claim
    return True


def give_back(ports: Iterable[int]) -> None:
    """Release ports that nothing listens on any more."""
    for port in ports:
        if (claim := _claims.pop(port, None)) is not None:
            claim.close()


@atexit.register
def _release_all_ports() -> None:
    give_back(list(_claims))


def free_ports(count: int, preferred: Sequence[int] = ()) -> list[int]:
    """Reserve free ports below the ephemeral range, preferred ones first.

    A port stays reserved while its server is down.
    """
    found: list[int] = []
    for port in dict.fromkeys([*preferred, *random.sample(range(15000, 32000), 2000)]):
        if len(found) == count:
            break
        if not _claimed(port):
            continue
        if is_free(port):
            found.append(port)
        else:
            give_back([port])
    return found


@dataclass(frozen=True, slots=True)
class Reply:
    """An HTTP response."""

    status: int
    headers: Mapping[str, str]
    body: bytes

    @property
    def text(self) -> str:
        return self.body.decode()

    def json(self) -> Any:
        assert self.status == http.client.OK, f"{self.status}: {self.text}"
        return json.loads(self.body)


@dataclass(slots=True)
class Node:
    """One server: its files, its ports and, while it runs, its process."""

    name: str
    directory: Path
    http_port: int
    server_port: int
    forward_port: int
    process: Process | None = None
    paused: bool = False
    extra: list[str] = field(default_factory=list)  # further command line arguments
    address: str = LOOPBACK
    prefix: list[str] = field(default_factory=list)  # a command that runs the server, such as nsenter
    module: list[str] = field(default_factory=lambda: ["caserver"])  # what Python runs
    program: Path | None = None  # an installed caserver that runs instead
    tls: ssl.SSLContext | None = None  # of clients, if ``http_port`` serves HTTPS
    environ: dict[str, str] = field(default_factory=dict)  # further variables of its process
    release: Mapping[str, str] = field(default_factory=dict)  # variables from ``other_releases``; empty for this one

    @property
    def config_file(self) -> Path:
        return self.directory / f"{self.name}.json"

    @property
    def data_dir(self) -> Path:
        return self.directory / f"{self.name}-data"

    @property
    def log_file(self) -> Path:
        return self.directory / f"{self.name}.log"

    @property
    def log(self) -> str:
        return self.log_file.read_text(errors="replace") if self.log_file.exists() else ""

    @property
    def url(self) -> str:
        return f"http://{self.address}:{self.http_port}"

    @property
    def server_address(self) -> str:
        return f"{self.address}:{self.server_port}"

    @property
    def running(self) -> bool:
        return self.process is not None and self.process.poll() is None

    @property
    def answering(self) -> bool:
        return self.running and not self.paused

    def connection(self, timeout: float = HANG_LIMIT) -> http.client.HTTPConnection:
        if self.tls is None:
            return http.client.HTTPConnection(self.address, self.http_port, timeout=timeout)
        return http.client.HTTPSConnection(self.address, self.http_port, timeout=timeout, context=self.tls)

    def request(
        self,
        method: str,
        path: str,
        body: Any = None,
        *,
        headers: Mapping[str, str] | None = None,
        token: str = "",
        timeout: float = HANG_LIMIT,
    ) -> Reply:
        """Send one HTTP request. A text body is sent unchanged, others as JSON. OSError: the server did not answer."""
        data = body if isinstance(body, str | bytes | None) else json.dumps(body)
        connection = self.connection(timeout)
        try:
            connection.request(method, path, data, {**({"X-Consul-Token": token} if token else {}), **(headers or {})})
            response = connection.getresponse()
            return Reply(response.status, {key.lower(): value for key, value in response.getheaders()}, response.read())
        except http.client.HTTPException as exc:  # the connection broke in the middle of an answer
            raise ConnectionError(repr(exc)) from exc
        finally:
            connection.close()

    def get(self, path: str, **options: Any) -> Reply:
        return self.request("GET", path, **options)

    def put(self, path: str, body: Any = None, **options: Any) -> Reply:
        return self.request("PUT", path, body, **options)

    def write_peers(self, others: Iterable[Node]) -> None:
        """Replace the ``peer`` blocks in its file by those of itself and the others."""
        blocks = {
            each.name: {"address": each.address, "server_port": each.server_port, "forward_port": each.forward_port}
            for each in (*others, self)
        }
        self.config_file.write_text(json.dumps({**json.loads(self.config_file.read_text()), "peer": blocks}, indent=2))

    def exit_code(self) -> int:
        """Wait until the process ends by itself."""
        assert self.process is not None
        return wait_for(f"{self.name} to end", self.process.poll)

    def wipe(self) -> None:
        """Delete the data of a stopped server."""
        for file in self.data_dir.iterdir():
            file.unlink()

    def configure(self, provider: str = "consul", **config: Any) -> Reply:
        """Change the CA configuration."""
        return self.put(CONFIGURATION, {"Provider": provider, "Config": config})

    def try_get(self, path: str, timeout: float = 2.0) -> Reply | None:
        """Like ``get``, but None if the server does not answer."""
        try:
            return self.get(path, timeout=timeout)
        except OSError:
            return None


def agent_command(*arguments: str, module: Sequence[str] = ("caserver",)) -> list[str]:
    """Return the command line of a caserver command. An agent dies with this program."""
    command = [sys.executable, "-m", *module, *arguments]
    return dies_with_us(command) if arguments[:1] == ("agent",) else command


def dies_with_us(command: list[str]) -> list[str]:
    """Return the command of a process that the kernel ends together with this program."""
    setpriv = shutil.which("setpriv")
    return [setpriv, "--pdeathsig", "KILL", *command] if setpriv else command


def spawn(command: Sequence[str], environ: Mapping[str, str], output: IO[bytes], errors: IO[bytes]) -> Process:
    """Start a command. In tests, a module of Python that dies with this program is forked from a template."""
    python = dies_with_us([sys.executable, "-m"])
    if Cluster.templates is not None and command[: len(python)] == python and Cluster.templates.can_fork(environ):
        return Cluster.templates.start(command[len(python) :], ROOT, environ, output, errors)
    return subprocess.Popen(
        command,
        stdin=subprocess.DEVNULL,
        stdout=output,
        stderr=errors,
        cwd=ROOT,
        start_new_session=True,  # Ctrl-C reaches only this program, which stops the servers in order
        env=environ,
    )


def run_cli(*arguments: str, environ: Mapping[str, str] | None = None) -> subprocess.CompletedProcess[str]:
    """Run a caserver command to its end."""
    command = dies_with_us([*agent_command(), *arguments])
    with tempfile.TemporaryFile() as output, tempfile.TemporaryFile() as errors:
        process = spawn(command, {**os.environ, **WITHOUT_RICH, **(environ or {})}, output, errors)
        try:
            code = process.wait(HANG_LIMIT)
        finally:
            process.kill()
            process.wait()
        output.seek(0)
        errors.seek(0)
        return subprocess.CompletedProcess(command, code, output.read().decode(), errors.read().decode())


def keygen() -> str:
    """Make a cluster secret as ``caserver keygen`` does, without the cost of a process."""
    return base64.b64encode(os.urandom(SECRET_BYTES)).decode()


class Cluster:
    """Servers of one cluster in one directory. As a context manager it ends every process."""

    templates: ClassVar[Templates | None] = None  # only in tests: a benchmark measures new processes

    def __init__(
        self,
        directory: Path,
        names: Sequence[str] = ("n1", "n2", "n3"),
        *,
        connect: Mapping[str, Any] | None = None,
        settings: Mapping[str, Any] | None = None,
        extra_files: Sequence[Path] = (),
        preferred_ports: Sequence[int] = (),
        secret: str | None = None,
        dev: bool = False,
        addresses: Sequence[str] = (),
        grows: bool = False,
    ) -> None:
        """With ``grows``, a single server has a secret and a ``peer`` block, too."""
        self.directory = directory
        self.outside: list[Node] = []  # servers before they are added, and after they are removed
        self._has_peers = grows or len(names) > 1
        self._settings = dict(settings or {})
        self._connect = {"enabled": True, **(connect or {})}
        self._extra_files = tuple(extra_files)
        self._dev = dev
        self._ports = free_ports(3 * len(names), preferred_ports)
        trios = zip(self._ports[0::3], self._ports[1::3], self._ports[2::3], strict=True)
        self.nodes = [
            Node(name, directory, http_port=http, server_port=server, forward_port=forward, address=address)
            for name, address, (http, server, forward) in zip(
                names, addresses or [LOOPBACK] * len(names), trios, strict=True
            )
        ]
        self._secret = secret or (keygen() if self._has_peers else "")
        directory.mkdir(parents=True, exist_ok=True)
        for node in self.nodes:
            self._write_config(node)

    def _write_config(self, node: Node) -> None:
        config: dict[str, Any] = {
            "node_name": node.name,
            "bind_addr": node.address,
            "client_addr": node.address,
            "ports": {"http": node.http_port, "server": node.server_port, "forward": node.forward_port},
            "connect": self._connect,
            "performance": {"raft_multiplier": RAFT_MULTIPLIER, "rpc_hold_timeout": f"{HELD_FOR}s"},
            **self._settings,
        }
        if not self._dev:
            config["data_dir"] = str(node.data_dir)
        if self._has_peers:
            config["cluster_secret"] = self._secret
        node.config_file.touch(mode=0o600)
        node.config_file.write_text(json.dumps(config, indent=2))
        if self._has_peers:
            node.write_peers(self.nodes)

    def newcomer(self, name: str, *contacts: Node, address: str = LOOPBACK) -> Node:
        """Prepare an empty server on new ports. Its first contacts are by default all members."""
        ports = free_ports(3)
        self._ports += ports
        web, server, forward = ports
        node = Node(name, self.directory, web, server, forward, address=address, extra=["-rejoin"])
        if node.data_dir.exists():  # of a former server with this name
            node.wipe()
        self._write_config(node)
        node.write_peers(contacts or self.nodes)
        self.outside.append(node)
        return node

    def add(self, node: Node, *, despite_errors: bool = False) -> None:
        """Add a newcomer as soon as it runs."""
        wait_for(f"{node.name} to run", partial(node.try_get, "/v1/status/live"))
        self._change("PUT", f"id={node.name}&address={node.server_address}", despite_errors=despite_errors)
        self.outside.remove(node)
        self.nodes.append(node)

    def remove(self, node: Node, *, despite_errors: bool = False) -> None:
        """Remove a member; its process ends by itself."""
        self.nodes.remove(node)
        self.outside.append(node)
        self._change("DELETE", f"id={node.name}", despite_errors=despite_errors)

    def _change(self, method: str, query: str, *, despite_errors: bool) -> None:
        """Ask any member until the change is committed."""
        answers = ["no server runs"]

        def committed() -> bool | None:
            try:
                reply = random.choice(self.answering or self.nodes).request(
                    method, f"{PEER}?{query}", token=MANAGEMENT if "acl" in self._settings else ""
                )
            except OSError as exc:
                reply = Reply(0, {}, repr(exc).encode())
            answers.append(f"{reply.status} {reply.text}")
            assert despite_errors or reply.status in {http.client.OK, http.client.ACCEPTED}, answers[-1]
            return reply.status == http.client.OK or None

        try:
            wait_for(f"{method} {PEER}?{query}", committed)
        except NotInTime as exc:
            raise NotInTime(f"{exc}; the last answer: {answers[-1]}") from None

    def wait_listed(self) -> None:
        """Wait until every running member lists exactly the members, each at its address."""
        wanted = sorted(node.server_address for node in self.nodes)

        def lists(node: Node) -> bool | None:
            reply = node.try_get("/v1/status/peers")
            return (reply is not None and sorted(reply.json()) == wanted) or None

        for node in self.answering:
            wait_for(f"{node.name} to list {wanted}", partial(lists, node))

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()
        if error is not None:
            error.add_note(self.logs())

    def close(self) -> None:
        """Stop every process, and kill those that do not stop."""
        for node in self.nodes:
            if node.running and node.process is not None:
                self.resume(node)
                node.process.terminate()
        alone = (len(self.nodes) - 1) // 2  # the last ones would wait for a successor without a majority
        with contextlib.suppress(NotInTime):
            wait_for("the nodes to end", lambda: True if self._running <= alone else None, within=ENDS_WITHIN)
        for node in (*self.nodes, *self.outside):
            if node.process is not None:
                node.process.kill()
                node.process.wait()
        give_back(self._ports)

    @property
    def _running(self) -> int:
        return sum(node.running for node in self.nodes)

    def __iter__(self) -> Iterator[Node]:
        return iter(self.nodes)

    def node(self, name: str) -> Node:
        return next(node for node in self.nodes if node.name == name)

    @property
    def answering(self) -> list[Node]:
        return [node for node in self.nodes if node.answering]

    def command(self, node: Node) -> list[str]:
        """Return the command line of a server."""
        files = [f"-config-file={file}" for file in (node.config_file, *self._extra_files)]
        mode = ["-dev"] if self._dev else []
        words = ("agent", *mode, *files, *node.extra)
        command = (
            dies_with_us([str(node.program), *words]) if node.program else agent_command(*words, module=node.module)
        )
        return [*node.prefix, *command]

    def start(self, *nodes: Node) -> None:
        """Start the given servers, by default all, without waiting."""
        for node in nodes or self.nodes:
            environ = {**os.environ, **WITHOUT_RICH, "PYTHONUNBUFFERED": "1", **node.environ, **node.release}
            with node.log_file.open("ab") as log:
                node.process = spawn(self.command(node), environ, log, log)
            node.paused = False

    def start_ready(self) -> Self:
        """Start every server and wait until it serves roots."""
        self.start()
        self.wait_ready()
        return self

    def wait_ready(self, *nodes: Node, within: float = HANG_LIMIT) -> None:
        """Wait until the given servers, by default all running ones, are ready and show an active root."""
        for node in nodes or self.answering:
            wait_for(f"{node.name} to be ready", partial(self._is_ready, node), within=within)

    def _is_ready(self, node: Node) -> bool | None:
        if node.process is not None and (code := node.process.poll()) is not None:
            raise NotInTime(f"{node.name} ended with exit code {code}\n{node.log}")
        return self._serves(node)

    def _serves(self, node: Node) -> bool | None:
        ready = node.try_get("/v1/status/ready")
        if ready is None or ready.status != http.client.OK:
            return None
        roots = node.try_get("/v1/connect/ca/roots", timeout=10)
        return True if roots is not None and roots.status == http.client.OK and roots.json()["ActiveRootID"] else None

    def leader(self, *, within: float = HANG_LIMIT) -> Node:
        """Return the leader, once all servers name the same one."""

        def agreed() -> Node | None:
            replies = [node.try_get("/v1/status/leader") for node in self.answering]
            named = {reply.json() if reply is not None and reply.status == http.client.OK else "" for reply in replies}
            return next((node for node in self.answering if named == {node.server_address}), None)

        return wait_for("a leader that all name", agreed, within=within)

    def wait_applied(self) -> None:
        """Wait until every running server has applied all earlier writes; a write may be answered before that."""
        for node in self.answering:
            node.get("/v1/connect/ca/roots?consistent").json()

    def followers(self) -> list[Node]:
        leader = self.leader()
        return [node for node in self.answering if node is not leader]

    def kill(self, node: Node) -> None:
        """Send SIGKILL."""
        assert node.process is not None
        node.process.kill()
        node.process.wait()
        node.paused = False

    def pause(self, node: Node) -> None:
        assert node.process is not None
        node.process.send_signal(signal.SIGSTOP)
        node.paused = True

    def resume(self, node: Node) -> None:
        if node.paused and node.process is not None:
            node.process.send_signal(signal.SIGCONT)
            node.paused = False

    def stop(self, node: Node, *, within: float = HANG_LIMIT) -> int:
        """Send SIGTERM and return the exit code."""
        assert node.process is not None
        node.process.terminate()
        return node.process.wait(timeout=within)

    def restart(self, node: Node) -> None:
        """Start a stopped server on its old files, without waiting."""
        assert not node.running
        self.start(node)

    def wait_for_log(self, text: str, *nodes: Node, within: float = HANG_LIMIT) -> Node:
        """Return the first of the given servers, by default all, whose log contains ``text``."""
        watched = nodes or tuple(self.nodes)
        return wait_for(
            f"the log line {text!r}", lambda: next((node for node in watched if text in node.log), None), within=within
        )

    def logs(self) -> str:
        """The last lines of every server's log."""
        return "\n".join(
            f"---- {node.name} ({'runs' if node.running else 'ended'})\n" + "\n".join(node.log.splitlines()[-LOG_TAIL:])
            for node in {each.name: each for each in (*self.outside, *self.nodes)}.values()
        )
