"""Vault as people run it: three real servers with Raft storage and default settings for standbys, and HAProxy in front."""

from __future__ import annotations

import http.client
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

import pytest

from tests.testkit.processes.cluster import LOOPBACK, dies_with_us, free_ports, give_back, wait_for
from tests.testkit.programs.openbao import (
    HTTP_ACTIVE,
    HTTP_SEALED,
    HTTP_UNINITIALISED,
    Server,
    binary,
    raft_settings,
    unique,
)

NAMES = ("v1", "v2", "v3")
HTTP_STANDBY = 429

needs_haproxy = pytest.mark.skipif(shutil.which("haproxy") is None, reason="needs Debian's package haproxy")

_HAPROXY = """\
global
  maxconn 200
defaults
  timeout connect 5s
  timeout client 50s
  timeout server 50s
  default-server check inter 250ms
listen active
  bind {host}:{active_port}
  mode tcp
  option httpchk GET /v1/sys/health
{servers}
listen all
  bind {host}:{all_port}
  mode http
  balance roundrobin
  option httpchk GET /v1/sys/health?standbyok=true
{servers}
"""


@dataclass(frozen=True, slots=True)
class Balancer:
    """The two addresses of one HAProxy, as clients with all permissions."""

    to_active: Server  # TCP: a new connection goes to the active server, and an open connection stays where it is
    to_all: Server  # HTTP: each request goes to the next unsealed server


@dataclass(frozen=True, slots=True)
class VaultCluster:
    """Three voters. To cause a failover, call ``seal``, ``stop`` or ``pause`` of the active server."""

    directory: Path
    servers: tuple[Server, ...]

    def active(self) -> Server:
        """Wait for an active server, and return it."""
        return wait_for(
            "an active Vault", lambda: next((server for server in self.servers if server.health() == HTTP_ACTIVE), None)
        )

    def standbys(self) -> list[Server]:
        """Return the unsealed servers that are not active."""
        self.active()
        return [server for server in self.servers if server.health() == HTTP_STANDBY]

    def repair(self) -> None:
        """Start, resume and unseal all servers, and wait until each one serves requests."""
        for server in self.servers:
            if server.process is None:
                server.start()
            server.resume()
        for server in self.servers:
            server.wait(HTTP_ACTIVE, HTTP_STANDBY, HTTP_SEALED, HTTP_UNINITIALISED)
            server.ask("PUT", "sys/unseal", {"key": server.unseal_key})
        for server in self.servers:
            wait_serving(server)

    def wait_replicated(self) -> None:
        """Wait until the standbys have all earlier writes."""
        path = f"cubbyhole/{unique('mark')}"
        self.active().ask("POST", path, {"is": "replicated"})
        wait_for(
            "Vault's standbys to catch up",
            lambda: all(server.call("GET", path)[0] == http.client.OK for server in self.standbys()) or None,
        )

    @contextmanager
    def haproxy(self) -> Iterator[Balancer]:
        """Run HAProxy in front of the servers."""
        ports = free_ports(2)
        lines = "\n".join(f"  server {server.directory.name} {LOOPBACK}:{server.port}" for server in self.servers)
        config = self.directory / f"haproxy-{ports[0]}.cfg"
        config.write_text(_HAPROXY.format(host=LOOPBACK, active_port=ports[0], all_port=ports[1], servers=lines))
        log = config.with_suffix(".log")
        with log.open("wb") as output:
            command = dies_with_us(["haproxy", "-db", "-f", str(config)])
            process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=subprocess.STDOUT)
        try:
            # HAProxy takes a server for active until its first check.
            wait_for("HAProxy to find the standbys", lambda: log.read_text().count("is DOWN") >= len(NAMES) - 1 or None)
            yield Balancer(*(replace(self.servers[0], port=port, process=None) for port in ports))
        finally:
            process.kill()
            process.wait()
            give_back(ports)


def wait_serving(server: Server) -> None:
    """Wait until writes succeed on new connections to this address, as with curl, whichever server a balancer takes."""
    write = partial(server.call, "POST", "cubbyhole/probe", {"is": "serving"}, timeout=2.0)

    def writes() -> bool | None:
        try:
            return all(write()[0] == http.client.NO_CONTENT for _ in NAMES) or None
        except OSError, http.client.HTTPException:
            return None

    wait_for(f"Vault at {server.address} to serve", writes)


@contextmanager
def three_servers(directory: Path, program: str | None = None, *, short_timers: bool = True) -> Iterator[VaultCluster]:
    """Start a cluster that survives the loss of one server."""
    with ExitStack() as stack:
        servers = tuple(
            _start(stack, directory / name, program or binary(), short_timers=short_timers) for name in NAMES
        )
        first, *others = servers
        first.wait(HTTP_UNINITIALISED)
        made = first.ask("PUT", "sys/init", {"secret_shares": 1, "secret_threshold": 1})
        for server in servers:
            server.token = made["root_token"]
            server.unseal_key = made["keys"][0]
        first.unseal()
        first.ask("POST", "sys/storage/raft/autopilot/configuration", {"server_stabilization_time": "1s"})
        for server in others:
            server.wait(HTTP_UNINITIALISED)
            server.ask("POST", "sys/storage/raft/join", {"leader_api_addr": first.address})
        cluster = VaultCluster(directory, servers)
        cluster.repair()
        wait_for("three voters in Vault", partial(_all_vote, first))
        yield cluster


def _start(stack: ExitStack, directory: Path, program: str, *, short_timers: bool) -> Server:
    ports = free_ports(2)
    stack.callback(give_back, ports)
    directory.mkdir(parents=True)
    config = directory / "server.hcl"
    config.write_text(raft_settings(directory, *ports, name=directory.name, short_timers=short_timers))
    server = Server([program, "server", f"-config={config}"], directory, ports[0], token="")
    server.start()
    stack.callback(server.stop)
    return server


def _all_vote(server: Server) -> bool | None:
    members = server.ask("GET", "sys/storage/raft/configuration")["config"]["servers"]
    return sum(member["voter"] for member in members) == len(NAMES) or None
