"""Three servers from ``caserver init``, whose secret the transit engine of a real OpenBao has sealed."""

from __future__ import annotations

import os
import shutil
import socket
import subprocess
import threading
import uuid
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from http import HTTPStatus
from pathlib import Path

from tests.testkit.judges.leaks import files_in
from tests.testkit.manual import compare
from tests.testkit.processes.cluster import ROOT, Node, agent_command, wait_for
from tests.testkit.processes.installed import Terminal
from tests.testkit.programs.openbao import Server
from tests.testkit.programs.transit import Transit
from tests.testkit.traffic.moving import FromInit
from tests.testkit.trials.stolen_server import Admin

FLAGS = "-seal-with='transit seal' -open-with='transit open'"
_SYSTEMCTL = """#!/bin/sh
cd {root}
case $1 in
  reload) kill -HUP "$(cat pid)" ;;
  show) echo SubState=running; grep ^STATUS= {root}.notified | tail -1 | sed s/^STATUS/StatusText/ ;;
  *) exit 1 ;;
esac
"""


@dataclass(frozen=True, slots=True)
class SealedSite:
    """The servers, and an admin shell whose ``ssh`` reaches them. Each machine has the script ``transit``."""

    servers: FromInit
    admin: Admin
    transit: Transit
    path: str  # a PATH with the script

    @property
    def folder(self) -> Path:
        return self.admin.home / "cluster"

    @property
    def token(self) -> str:
        return (self.folder / "management.token").read_text().strip()

    def file_of(self, node: Node) -> Path:
        return self.servers.on(node).root / "etc/caserver/cluster_secret"

    def install(self) -> None:
        """Start each server from its folder."""
        for node in self.servers:
            machine = self.servers.on(node)
            systemctl = machine.root / "opt/caserver/bin/systemctl"
            systemctl.write_text(_SYSTEMCTL.format(root=machine.root))
            systemctl.chmod(0o755)
            systemctl.with_name("transit").unlink(missing_ok=True)
            systemctl.with_name("transit").symlink_to(self.transit.program)
            shutil.copytree(self.folder / node.name, machine.home / node.name)
            machine.type(f"caserver install {node.name}")
        self.servers.wait_ready()

    def offer(self, name: str, program: Path | str) -> None:
        """Give every machine and every server a further program."""
        roots = [self.admin.home.parent, *(self.servers.on(node).root for node in self.servers)]
        for directory in (self.transit.directory, *(root / "opt/caserver/bin" for root in roots)):
            # No link: the search for leaks would read the whole program.
            (directory / name).write_text(f'#!/bin/sh\nexec {program} "$@"\n')
            (directory / name).chmod(0o755)

    def on_server(self, node: Node, *commands: str) -> None:
        """Type commands of the manual as root of a server."""
        for command in commands:
            if command.startswith("caserver "):
                printed = self.admin.type(f"ssh -- root@{node.address} {command}")
                compare(command, printed.replace(f"{self.servers.directory}/machines/{node.address}", ""))
            else:
                self.servers.on(node).type(command)

    def secrets(self) -> list[str]:
        """Return the plain secrets of all servers, as OpenBao tells them."""
        return list(dict.fromkeys(each for node in self.servers for each in self.transit.opened(self.file_of(node))))

    def save_backup(self) -> Path:
        file = self.admin.home / "backup.snap"
        file.write_bytes(self.servers.leader().get("/v1/snapshot", token=self.token).body)
        return file

    def stored(self) -> bytes:
        """Return all files of the servers and of the admin, the logs, and the command lines and variables of the servers."""
        roots = [self.admin.home, *(self.servers.on(node).root for node in self.servers)]
        processes = [f"/proc/{node.process.pid}/{name}" for node in self.servers for name in ("cmdline", "environ")]
        return files_in(*roots, *(node.log_file for node in self.servers), *map(Path, processes))

    def run_in_place(self, stack: ExitStack, folder: Path) -> Node:
        """Start a further server in its folder, until ``stack`` ends. ``caN`` must have the address 127.0.0.N."""
        first = self.servers.nodes[0]
        node = Node(folder.name, folder, first.http_port, first.server_port, 0, address=f"127.0.0.{folder.name[2:]}")
        command, environ = agent_command("agent", f"-config-file={folder}/agent.hcl"), {**os.environ, "PATH": self.path}
        with node.log_file.open("ab") as log:
            node.process = subprocess.Popen(command, stdout=log, stderr=log, cwd=ROOT, env=environ)
        stack.callback(node.process.wait)
        stack.callback(node.process.kill)
        return node


@contextmanager
def _notifications(file: Path) -> Iterator[str]:
    """Yield a NOTIFY_SOCKET whose messages go to a file."""

    def record() -> None:
        while message := receiver.recv(1 << 16):
            with file.open("ab") as log:
                log.write(message + b"\n")

    name = uuid.uuid4().hex
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as receiver:
        receiver.bind(f"\0{name}")
        thread = threading.Thread(target=record)
        thread.start()
        try:
            yield f"@{name}"
        finally:
            receiver.shutdown(socket.SHUT_RD)
            thread.join()


@contextmanager
def sealed_site(directory: Path, openbao: Server, *, options: str = "") -> Iterator[SealedSite]:
    """Start the servers, and wait until the management token works. ``options`` go to ``init``."""
    transit = Transit.on(openbao, directory / "key-service")
    path = f"{transit.directory}:{os.environ['PATH']}"
    with ExitStack() as stack, FromInit(directory) as servers:
        for node in servers:
            (servers.on(node).root / "opt/caserver/bin/transit").symlink_to(transit.program)
            node.environ["PATH"] = path
            node.environ["NOTIFY_SOCKET"] = stack.enter_context(_notifications(directory / f"{node.name}.notified"))
        terminal = Terminal(directory / "admin", {}, print, lambda _: None)
        terminal.home.mkdir(parents=True)
        shutil.copytree(servers.on(servers.nodes[0]).root / "opt", terminal.root / "opt", symlinks=True)
        terminal.run(f"caserver init -out=cluster {FLAGS} {options} {servers.arguments}")
        site = SealedSite(servers, Admin(servers, terminal), transit, path)
        site.install()
        wait_for(
            "the token",
            lambda: servers.leader().get("/v1/acl/tokens", token=site.token).status == HTTPStatus.OK or None,
        )
        yield site
