"""Three servers from ``caserver init``, whose secret the transit engine of a real OpenBao has sealed."""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from http import HTTPStatus
from pathlib import Path

from tests.testkit.judges.leaks import files_in
from tests.testkit.processes.cluster import ROOT, Node, agent_command, wait_for
from tests.testkit.processes.installed import Terminal
from tests.testkit.programs.openbao import Server
from tests.testkit.programs.transit import Transit
from tests.testkit.traffic.moving import FromInit
from tests.testkit.trials.stolen_server import Admin

FLAGS = "-seal-with='transit seal' -open-with='transit open'"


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
def sealed_site(directory: Path, openbao: Server, *, options: str = "") -> Iterator[SealedSite]:
    """Start the servers, and wait until the management token works. ``options`` go to ``init``."""
    transit = Transit.on(openbao, directory / "key-service")
    path = f"{transit.directory}:{os.environ['PATH']}"
    with FromInit(directory) as servers:
        for node in servers:
            (servers.on(node).root / "opt/caserver/bin/transit").symlink_to(transit.program)
            node.environ["PATH"] = path
        terminal = Terminal(directory / "admin", {}, print, lambda _: None)
        terminal.home.mkdir(parents=True)
        shutil.copytree(servers.on(servers.nodes[0]).root / "opt", terminal.root / "opt", symlinks=True)
        terminal.run(f"caserver init -out=cluster {FLAGS} {options} {servers.arguments}")
        for node in servers:
            shutil.copytree(terminal.home / "cluster" / node.name, servers.on(node).home / node.name)
            servers.on(node).type(f"caserver install {node.name}")
        servers.wait_ready()
        site = SealedSite(servers, Admin(servers, terminal), transit, path)
        wait_for(
            "the token",
            lambda: servers.leader().get("/v1/acl/tokens", token=site.token).status == HTTPStatus.OK or None,
        )
        yield site
