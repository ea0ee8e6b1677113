"""Servers as production.md installs them, with HTTPS and ACLs, and terminals for the commands of the manual.

Each machine is a directory that stands for ``/``. No systemd runs here, so the terminal does what ``systemctl`` would do
with ``deploy/caserver.service``.
"""

from __future__ import annotations

import json
import os
import re
import shlex
import shutil
import subprocess
import sys
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from tests.testkit.builders.web_certs import WebCA
from tests.testkit.manual import blocks, compare
from tests.testkit.processes.cluster import ROOT, Cluster, Node, dies_with_us, free_ports, keygen, wait_for
from tests.testkit.waiting import HANG_LIMIT

UNIT = dict(re.findall(r"^(\w+)=(.*)$", (ROOT / "deploy" / "caserver.service").read_text(), re.MULTILINE))
NAMES = ("ca1", "ca2", "ca3")
_ABSOLUTE = re.compile(r"""(?<![^\s=@'">])/(?!dev/null)(?=[\w*.\s]|$)""")  # the beginning of an absolute path


def commands_of(link: str) -> list[list[str]]:
    """Return the blocks of a section without their output, for a site that differs from the example of that page."""
    return [[str(each) for each in block] for block in blocks(link)]


class Terminal:
    """A shell of root. Absolute paths lead into the directory of its machine."""

    def __init__(
        self,
        root: Path,
        environ: Mapping[str, str],
        systemctl: Callable[[str], None],
        tell: Callable[[str], None],
    ) -> None:
        self.root, self.home = root, root / "root"
        self._environ = {"PATH": f"{root}/opt/caserver/bin:{os.defpath}", "HOME": str(self.home), **environ}
        self._systemctl, self._tell = systemctl, tell

    def export(self, **variables: str) -> None:
        """Set variables for all later commands."""
        self._environ |= variables

    def adapt(self, command: str) -> str:
        return _ABSOLUTE.sub(f"{self.root}/", re.sub(r"( -g|chown) (caserver|prometheus) ", r"\1 root ", command))

    def type(
        self, *commands: str, fails: bool | None = False, within: float = HANG_LIMIT, varying: str = "", **values: str
    ) -> str:
        """Type commands, with ``values`` for their placeholders. Return the output.

        Fail if a command does, or if the manual shows another output.
        """
        printed = ""
        for template in commands:
            command = re.sub(r"\b[A-Z_]+\b", lambda word: values.get(word[0], word[0]), template)
            self._tell(f"  {self.root.name}# {command}")
            if "systemctl" in command or command.startswith("caserver install"):
                self._systemctl(command)
            else:
                own = self.run(command, fails=fails, within=within)
                compare(template, own.replace(str(self.root), ""), varying=varying)
                printed += own
        return printed

    def run(self, command: str, *, fails: bool | None = False, within: float = HANG_LIMIT) -> str:
        """Run one command without showing it. With ``fails=None``, any exit code is right."""
        done = subprocess.run(
            ["bash", "-euo", "pipefail", "-c", self.adapt(command)],
            cwd=self.home,
            env=self._environ,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            timeout=within,
            check=False,
        )
        assert fails in {None, bool(done.returncode)}, f"{command}: exit code {done.returncode}\n{done.stdout}"
        return done.stdout


class Installed(Cluster):
    """Three servers, each on a machine whose terminal has the variables of an admin shell."""

    def __init__(self, directory: Path, settings: Mapping[str, Any], tell: Callable[[str], None]) -> None:
        self.secret = "/A" + keygen()[2:]  # one secret in 64 begins like a path
        self.token = ""  # the management token
        self.terminals: dict[str, Terminal] = {}
        self._tell = tell
        acl = {"enabled": True, "default_policy": "deny"}
        super().__init__(directory, NAMES, secret=self.secret, settings={"acl": acl, **settings})
        self._https = dict(zip(NAMES, free_ports(len(NAMES)), strict=True))
        self._ports += self._https.values()
        self.web_ca = WebCA(directory)
        for node in self:
            self._install(node)

    def https(self, node: Node) -> str:
        """Return address and port of HTTPS."""
        return f"{node.address}:{self._https[node.name]}"

    def on(self, node: Node) -> Terminal:
        return self.terminals[node.name]

    def bootstrap(self) -> None:
        """Create the management token, and put it on each machine."""
        node = self.leader()
        file = self.on(node).root / "var/lib/caserver/acl-bootstrap-secret"
        secret = wait_for("the bootstrap secret", lambda: file.read_text().strip() if file.exists() else None)
        self.token = node.put("/v1/acl/bootstrap", token=secret).json()["SecretID"]
        for each in self:
            (self.on(each).home / "management.token").write_text(self.token)

    def lose(self, *nodes: Node) -> None:
        """Destroy machines, and install new ones with the same addresses. Their servers do not run yet."""
        for node in nodes:
            self.kill(node)
        for node in nodes:
            shutil.rmtree(self.on(node).root)
            self._install(node)

    def command(self, node: Node) -> list[str]:
        """Return the command line of the unit."""
        terminal = self.on(node)
        file = Path(terminal.adapt(UNIT["EnvironmentFile"].removeprefix("-")))
        variables = dict(each.split("=", 1) for each in shlex.split(file.read_text())) if file.exists() else {}
        line = re.sub(r"\$(\w+)", lambda name: variables.get(name[1], ""), terminal.adapt(UNIT["ExecStart"]))
        secret = terminal.adapt(UNIT["Environment"].replace("/run/caserver-secret", "/etc/caserver"))
        return dies_with_us(["env", secret, *line.split()])

    def _install(self, node: Node) -> None:
        root = self.directory / node.name
        for name in ("etc/caserver/conf.d", "etc/default", "opt/caserver/bin", "root", "var/lib"):
            (root / name).mkdir(parents=True)
        (root / "opt/caserver/bin/caserver").symlink_to(Path(sys.executable).with_name("caserver"))
        environ = {
            "CONSUL_HTTP_ADDR": f"https://{self.https(node)}",
            "CONSUL_CACERT": str(self.web_ca.file),
            "CONSUL_HTTP_TOKEN_FILE": f"{root}/root/management.token",
        }
        terminal = Terminal(root, environ, lambda command: self._systemctl(node, command), self._tell)
        self.terminals[node.name] = terminal

        pair = self.web_ca.issue(node.name)
        config = json.loads(terminal.adapt(node.config_file.read_text()))
        del config["cluster_secret"]
        config["cluster_secret_file"] = f"{root}/etc/caserver/cluster_secret"
        config |= {"data_dir": f"{root}/var/lib/caserver", "cert_file": str(pair.cert), "key_file": str(pair.key)}
        config["ports"]["https"] = self._https[node.name]
        for name, text in (
            ("etc/caserver/cluster_secret", self.secret),
            ("etc/caserver/conf.d/node.json", json.dumps(config)),
            ("root/management.token", self.token),
        ):
            (root / name).touch(mode=0o600)
            (root / name).write_text(text)

    def _systemctl(self, node: Node, command: str) -> None:
        match command.split():
            case ["caserver", "install", "-no-start", _]:
                pass  # ``lose`` has installed it
            case ["caserver", "install", folder] if (self.on(node).home / folder / "data").exists():
                # Of a folder of `init -restore`, only the settings stay behind: the ports here differ.
                self.on(node).run(f"cp -aT {folder}/data /var/lib/caserver; cp {folder}/cluster_secret /etc/caserver")
                self.start(node)
            case (
                ["systemctl", "start", "caserver"]
                | ["systemctl", "enable", "--now", "caserver"]
                | ["caserver", "install", _]
            ):
                if not node.running:
                    self.start(node)
            case ["systemctl", "stop", "caserver"]:
                self.stop(node, within=float(UNIT["TimeoutStopSec"]))
            case ["systemctl", "restart", "caserver"]:
                self.stop(node, within=float(UNIT["TimeoutStopSec"]))
                self.start(node)
            case ["systemctl", "kill", "--signal=KILL", "caserver"]:
                self.kill(node)
            case _:
                raise AssertionError(f"the drill does not know `{command}`")
