"""Servers from the folders of ``caserver init``, with HTTPS and ACLs, and the shell of their operator."""

from __future__ import annotations

import shutil
import ssl
import sys
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, Self

from tests.testkit.processes.cluster import (
    HELD_FOR,
    RAFT_MULTIPLIER,
    Cluster,
    Node,
    agent_command,
    dies_with_us,
    free_ports,
)
from tests.testkit.processes.installed import Terminal

_PREPARED = ". cluster/admin.env; "
_PATIENT = f'performance {{ raft_multiplier = {RAFT_MULTIPLIER}, rpc_hold_timeout = "{HELD_FOR}s" }}\n'
_SSH = """#!/bin/sh
export MACHINE={machines}/${{2#root@}}
shift 2
CASERVER_CLUSTER_SECRET_FILE="$MACHINE/cluster_secret" exec "$@" -config-file="$MACHINE/agent.hcl"
"""
_SYSTEMCTL = """#!/bin/sh
test "$*" = "reload caserver" && kill -HUP "$(cat "$MACHINE/pid")"
"""


class Region(Cluster):
    """One cluster. In its shell, ``ssh`` leads to the directory of a server, where ``systemctl`` only reloads."""

    def __init__(
        self,
        directory: Path,
        *,
        prefix: Callable[[str], list[str]] = lambda _: [],
        environ: Mapping[str, str] | None = None,
        tell: Callable[[str], None] = lambda _: None,
        program: Path | None = None,
    ) -> None:
        """``prefix`` returns the command that runs a server at an address. ``environ`` is for servers and shell.

        ``program`` is an installed caserver that the servers run.
        """
        super().__init__(directory, ())
        self._prefix, self._environ = prefix, dict(environ or {})
        self._tell, self._program = tell, program
        self._ports = free_ports(4)
        self.shell = Terminal(directory, self._environ, print, lambda line: tell(line.replace(_PREPARED, "")))
        self.folder = self.shell.home / "cluster"
        self.shell.home.mkdir()
        self.programs = directory / "opt/caserver/bin"  # on the PATH of the shell
        self.programs.mkdir(parents=True)
        (self.programs / "caserver").symlink_to(Path(sys.executable).with_name("caserver"))
        for name, text in (("ssh", _SSH.format(machines=directory)), ("systemctl", _SYSTEMCTL)):
            (self.programs / name).write_text(text)
            (self.programs / name).chmod(0o755)

    def init(self, servers: Mapping[str, str], options: str = "") -> Self:
        """Start the first servers, by name and address, without waiting."""
        ports = zip(("https", "server", "forward", "http"), self._ports, strict=True)
        words = [*(f"-{name}-port={port}" for name, port in ports), *map("=".join, servers.items())]
        self.shell.run(f"caserver init -out=cluster {options} {' '.join(words)}")
        self.nodes = [self._install(*each) for each in servers.items()]
        return self

    def type(self, *commands: str, fails: bool | None = False, **values: str) -> str:
        """Type commands in a shell with ``admin.env``."""
        lines = (_PREPARED + each for each in commands)
        return self.shell.type(*lines, fails=fails, **values)

    def attempt(self, command: str) -> tuple[int, str]:
        """Type a command that may fail, and return its exit code and output."""
        self._tell(f"  {self.directory.name}# {command}")
        printed, _, code = self.shell.run(f"{_PREPARED}set +e; {command}; printf '\\n%s' $?").rpartition("\n")
        return int(code), printed

    @property
    def token(self) -> str:
        return (self.folder / "management.token").read_text().strip()

    def read(self, path: str) -> Any:
        """Return a document of the leader."""
        return self.leader().get(path, token=self.token).json()

    def steal(self) -> tuple[Path, str]:
        """Return a new backup and the secret that opens it."""
        self.type("caserver snapshot save stolen.snap")
        return self.shell.home / "stolen.snap", (self._machine(self.leader()) / "cluster_secret").read_text().strip()

    def replace(self, old: Node, name: str, address: str) -> None:
        """Add a new server, and remove an old one."""
        self.type(f"caserver init -add -out=cluster {name}={address}")
        self.nodes.append(new := self._install(name, address))
        self.type(f"caserver operator raft add-peer {name} -address={new.server_address}")
        file = self.folder / "admin.env"
        file.write_text(file.read_text().replace(f"//{old.address}:", f"//{address}:"))
        self.type(f"caserver operator raft remove-peer -id={old.name}")
        old.exit_code()
        self.nodes.remove(old)
        self.outside.append(old)
        shutil.rmtree(self.folder / old.name)

    def rebuild(self, backup: str) -> None:
        """Lose all servers, and start a new cluster from a backup at their addresses."""
        servers = {node.name: node.address for node in self}
        for node in self:
            self.kill(node)
            shutil.rmtree(self._machine(node))
        words = " ".join(map("=".join, servers.items()))
        init = f"caserver init -restore={backup} -config-dir=lost/{self.nodes[0].name} -out=cluster {words}"
        self.shell.type("rm -rf lost; mv cluster lost", init)
        self.nodes = [self._install(*each) for each in servers.items()]
        self.wait_ready()

    def command(self, node: Node) -> list[str]:
        words = ("agent", f"-config-file={self._machine(node)}/agent.hcl")
        return [*node.prefix, *(dies_with_us([str(self._program), *words]) if self._program else agent_command(*words))]

    def start(self, *nodes: Node) -> None:
        super().start(*nodes)
        for node in nodes or self.nodes:
            (self._machine(node) / "pid").write_text(str(node.process.pid))

    def _machine(self, node: Node) -> Path:
        return self.directory / node.address

    def _install(self, name: str, address: str) -> Node:
        unverified = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)  # only for probes: the CA of HTTPS changes with the secret
        unverified.check_hostname, unverified.verify_mode = False, ssl.CERT_NONE
        node = Node(name, self.directory, *self._ports[:3], address=address, tls=unverified, environ=self._environ)
        node.prefix = self._prefix(address)
        file = shutil.copytree(self.folder / name, self._machine(node)) / "agent.hcl"
        file.write_text(file.read_text() + _PATIENT)
        self.start(node)
        return node
