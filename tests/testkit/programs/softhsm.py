"""Debian's SoftHSM: a token in a directory, and the ways of servers to it. ``pkcs11-tool`` looks into it.

``tokens`` has other modules with the same interface.
"""

import json
import re
import shutil
import subprocess
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from msgspec.structs import replace

from caserver.common.environment import InlineWorkers, SystemClock, SystemEntropy
from caserver.server.config.device_settings import DeviceSettings
from caserver.server.providers.pkcs11.process import ModuleProcesses
from tests.testkit.processes.cluster import Node

MODULE = Path("/usr/lib/softhsm/libsofthsm2.so")
LABEL, PIN, SO_PIN = "mesh", "pin-4711", "so-4711"


def require():
    import pytest  # here, so that scripts/devcluster runs without the test packages

    if not (MODULE.exists() and all(map(shutil.which, ("softhsm2-util", "pkcs11-tool", "cc")))):
        pytest.skip("needs the Debian packages softhsm2, opensc and gcc")


class Token:
    """One token, which several servers may share."""

    module: Path

    def __init__(self, directory: Path) -> None:
        self.directory = Path(directory)
        self.tokens = self.directory / "tokens"
        self.tokens.mkdir(parents=True)
        self.pin = PIN
        self.environ: dict[str, str] = {}  # what a process needs to use the module

    def environ_of(self, directory):
        """Return the variables of a server whose link to the token is in ``directory``."""
        return self.environ

    def change_pin(self, pin):
        """Change the PIN in the token only."""
        self.tool("--change-pin", "--new-pin", pin)
        self.pin = pin

    def flags(self):
        """Return what the token says about itself without a login, such as "user PIN count low"."""
        listed = self.run("pkcs11-tool", "--module", self.module, "--list-token-slots")
        return re.search(rf"label\s+: {LABEL}\n.*?token flags\s+: ([^\n]*)", listed, re.DOTALL)[1].split(", ")

    def run(self, program, *arguments):
        command = [shutil.which(program), *map(str, arguments)]
        return subprocess.run(command, env=self.environ, check=True, capture_output=True, text=True).stdout

    def tool(self, *arguments):
        login = ("--token-label", LABEL, "--login", "--pin", self.pin)
        return self.run("pkcs11-tool", "--module", self.module, *login, *arguments)

    def labels(self, kind="privkey"):
        return sorted(re.findall(r"^\s+label:\s+(.*)$", self.tool("--list-objects", "--type", kind), re.MULTILINE))

    def protections(self) -> list[tuple[str, list[str]]]:
        """Return the label of each private key, with what the token says about it, such as "never extractable"."""
        listed = self.tool("--list-objects", "--type", "privkey")
        found = re.findall(r"^\s+label:\s+([^\n]*)$.*?^\s+Access:\s+([^\n]*)$", listed, re.MULTILINE | re.DOTALL)
        return sorted((label, access.split(", ")) for label, access in found)

    def attach(self, cluster: Iterable[Node], *, faulty: bool = False, **settings: str) -> dict[str, Access]:
        """Give each server of a cluster its way to the token before it starts; return the ways by name."""
        ways = {node.name: self.access(node.name, faulty=faulty) for node in cluster}
        for node in cluster:
            config = json.loads(node.config_file.read_text())
            config["connect"]["pkcs11"] = ways[node.name].config | settings
            node.config_file.write_text(json.dumps(config, indent=2))
            node.environ.update(ways[node.name].environ)
        return ways

    def module_processes(self) -> dict[int, int]:
        """Return the parent of each process that has loaded the faulty module of this token, by process ID."""
        found = {}
        for process in Path("/proc").glob("[0-9]*"):
            with suppress(OSError):  # it has ended
                is_child = b".providers.pkcs11" in (process / "cmdline").read_bytes()
                if is_child and str(self._faulty_module()) in (process / "maps").read_text():
                    found[int(process.name)] = int((process / "stat").read_text().rpartition(")")[2].split()[1])
        return found

    def generate(self, label, key_type="EC:prime256v1", key_id="01"):
        self.tool("--keypairgen", "--key-type", key_type, "--label", label, "--id", key_id, "--usage-sign")

    def put(self, label, key_pem, key_id="02", *options):
        """Import only a private key."""
        (file := self.directory / "import.pem").write_text(key_pem)
        self.tool(
            "--write-object", file, "--type", "privkey", "--label", label, "--id", key_id, "--usage-sign", *options
        )
        file.unlink()

    def access(self, name, *, faulty=False):
        """Return the way of one server to the token. ``faulty`` puts a module in front that obeys ``Access.fault``."""
        return Access(self.directory / name, self, self._faulty_module() if faulty else self.module)

    def _faulty_module(self):
        if not (module := self.directory / "faulty.so").exists():
            source = Path(__file__).with_name("faulty_module.c")
            subprocess.run(
                ["cc", "-shared", "-fPIC", f'-DREAL_MODULE="{self.module}"', "-o", module, source], check=True
            )
        return module


class SoftHSM(Token):
    module = MODULE

    def __init__(self, directory: Path) -> None:
        super().__init__(directory)
        self.environ = self.environ_of(self.directory)
        self.run("softhsm2-util", "--init-token", "--free", "--label", LABEL, "--pin", PIN, "--so-pin", SO_PIN)

    def environ_of(self, directory):
        return {"SOFTHSM2_CONF": str(_configuration(directory, directory / "tokens"))}


class Access:
    """The files with which one server reaches a token."""

    def __init__(self, directory, token, module):
        directory.mkdir()
        self.directory, self._tokens = directory, token.tokens
        self.settings = DeviceSettings(module, LABEL, directory / "pin")
        self.settings.pin_file.touch(mode=0o600)
        self.settings.pin_file.write_text(f"{token.pin}\n")
        self.environ = {**token.environ_of(directory), "FAULTS": str(directory)}
        self.give()

    @property
    def config(self):
        """The table ``connect.pkcs11``."""
        return {"module": str(self.settings.module), "token": LABEL, "pin_file": str(self.settings.pin_file)}

    @property
    def logins(self):
        """How often the faulty module was asked to log in."""
        return len(file.read_text()) if (file := self.directory / "logins").exists() else 0

    def give(self):
        (self.directory / "tokens").symlink_to(self._tokens)

    def take_away(self):
        """Only SoftHSM notices this."""
        (self.directory / "tokens").unlink()

    def fault(self, name, *, is_on=True):
        """Begin or end one of the faults that ``faulty_module.c`` lists."""
        (self.directory / name).touch() if is_on else (self.directory / name).unlink()

    def processes(self, *, data_dir=None, clock=None, environ=None, **timeouts):
        return ModuleProcesses(
            replace(self.settings, **timeouts),
            data_dir=data_dir,
            environ={**self.environ, **(environ or {})},
            clock=clock or SystemClock(),
            entropy=SystemEntropy(),
            workers=InlineWorkers(),
        )


def _configuration(directory, tokens):
    (file := directory / "softhsm2.conf").write_text(f"directories.tokendir = {tokens}\nlog.level = ERROR\n")
    return file
