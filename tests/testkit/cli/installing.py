"""A directory that stands for a machine, with a model of its users and its systemd, for ``install`` and ``uninstall``."""

from __future__ import annotations

import json
import subprocess
from pathlib import Path

import pytest

from caserver.cli import main
from caserver.cli.frame.flags import Parsed
from caserver.cli.frame.verbs import VERBS
from caserver.cli.setup.install import install_server, install_workload
from caserver.cli.setup.machine import PROGRAM, Machine
from caserver.cli.setup.uninstall import uninstall
from caserver.common.settings.document import read
from caserver.server.keys.keyring import Keyring, decode_secret
from caserver.server.raft.storage.data_dir import Marker
from caserver.server.raft.storage.file_names import MARKER_FILE
from tests.testkit.cli.init_folders import PORTS, sourced
from tests.testkit.processes.cluster import agent_command, free_ports, wait_for

AGENT, SECRET = "etc/caserver/conf.d/agent.hcl", "etc/caserver/cluster_secret"
UNIT, WORKLOAD = "etc/systemd/system/caserver.service", "etc/caserver/workload.hcl"
FAR_NAME = "0x7f000002"  # a name that the resolver reads as 127.0.0.2, where the server does not listen
WEB = ("-service=web", "-out=/run/caserver/web")
STORED = {
    AGENT,
    SECRET,
    "var/lib/caserver/node.json",
    "var/lib/caserver-backups/1.snap",
    "var/log/caserver/audit.log",
    "etc/default/caserver",
    f"{UNIT}.d/override.conf",
}


class System:
    """Users, groups, owners and one unit. ``failing`` is a word of the commands that fail."""

    def __init__(self, root):
        self.root, self.failing, self.program = root, None, "/opt/ca/bin/caserver"
        self.names, self.owners, self.events = {"group": set(), "passwd": {"root"}}, {}, []
        self.is_enabled, self.loaded, self.running, self.version = False, None, None, 247
        self.parsed = Parsed()  # has the format of the output
        self.state = None  # of the unit, if it is neither active nor inactive
        for each in ("run/systemd/system", "var/lib"):
            (root / each).mkdir(parents=True)
        self.write("proc/self/mounts", "/dev/vda / ext4 rw 0 0\n/dev/vdb /var ext4 rw 0 0\n")

    def __call__(self, command):
        if self.failing in command:
            return 1, "it broke"
        works = True
        match command:
            case ["getent", kind, name]:
                works = name in self.names[kind]
            case ["groupadd", *_, name]:
                works = name not in self.names["group"]
                self.names["group"].add(name)
            case ["useradd", *_, name]:
                works = name in self.names["group"] - self.names["passwd"]
                self.names["passwd"].add(name)
            case ["setpriv", user, *_]:
                works = user.removeprefix("--reuid=") in self.names["passwd"]
            case ["chown", owner, path]:
                works = Path(path).exists() and owner.partition(":")[2] in self.names["group"]
                self.owners[Path(path).stat().st_ino] = owner
            case ["systemctl", "cat", unit]:
                works = unit == "nginx"
            case ["journalctl", *_]:
                return 0, "address in use"
            case ["systemctl", verb, *_]:
                return self._question(verb) or (int(not self._systemctl(verb)), "")
        return int(not works), ""

    def _question(self, verb):
        state = self.state or ("inactive" if self.running is None else "active")
        return {
            "--version": (0, f"systemd {self.version} ({self.version}.3-7)\n+PAM +AUDIT"),
            "is-active": (int(state != "active"), state),
            "is-enabled": (int(not self.is_enabled), ""),
        }.get(verb)

    def _systemctl(self, verb):
        if verb == "daemon-reload":
            self.loaded = "".join(each.read_text() for each in self.root.glob("etc/systemd/**/*") if each.is_file())
        elif verb in ("enable", "disable"):
            self.is_enabled = verb == "enable"
        elif verb == "stop":
            self.running = self.state = None
        elif verb == "reset-failed":
            return False
        else:
            self.events.append(verb)
            self.running = self.running if verb == "reload" else self.loaded
            for service, block in read(self.root / WORKLOAD).values.get("workload", {}).items():
                if service != "denied" and "directory" in block:
                    (self.root / block["directory"][1:]).mkdir(parents=True, exist_ok=True)
                    (self.root / block["directory"][1:] / "cert.pem").touch()
        return True

    def server(self, folder, dry_run=False, **options):
        install_server(
            Machine("caserver", [self.program], dry_run, self.root, self, parsed=self.parsed), folder, **options
        )

    def workload(self, *words):
        parsed = VERBS["install"].parse(words)
        install_workload(
            Machine("caserver-workload", [self.program], parsed.switch("dry-run"), self.root, self, parsed=self.parsed),
            parsed,
        )

    def uninstall(self, *names, dry_run=False, erase=False):
        uninstall(
            Machine("caserver", [PROGRAM], dry_run, self.root, self, verb="uninstall", parsed=self.parsed),
            names,
            erase=erase,
        )

    def write(self, name, text):
        (self.root / name).parent.mkdir(parents=True, exist_ok=True)
        (self.root / name).write_text(text)

    def text(self, name):
        return (self.root / name).read_text()

    def files(self):
        return {each: each.is_file() and (each.stat().st_ino, each.read_bytes()) for each in self.root.rglob("*")}


@pytest.fixture
def system(tmp_path):
    return System(tmp_path / "root")


@pytest.fixture
def folder(tmp_path, capsys):
    assert main(["init", f"-out={tmp_path}/cluster", "ca1=192.0.2.1"], {}) == 0
    capsys.readouterr()
    return tmp_path / "cluster/ca1"


def edit(file, old, new):
    assert old in file.read_text()
    file.write_text(file.read_text().replace(old, new))


def reported(system, capsys, method, *arguments, **options):
    """Call a method of ``system`` with -format=json; return the document, which must be all of standard output."""
    system.parsed = Parsed({"format": "json"})
    capsys.readouterr()
    method(*arguments, **options)
    return json.loads(capsys.readouterr().out)


def marker(node, secret):
    return Marker.of(node, [node]).encode(Keyring([decode_secret(secret.strip())]).file_keys(MARKER_FILE)).decode()


@pytest.fixture(scope="module")
def admin(tmp_path_factory):
    """Run a server, and return the variables of its operator."""
    out = tmp_path_factory.mktemp("cluster")
    ports = [f"-{name}-port={port}" for name, port in zip(PORTS, free_ports(4), strict=True)]
    assert main(["init", f"-out={out}", f"-name={FAR_NAME}", *ports, "ca1=127.0.0.1"], {}) == 0
    command, environ = agent_command("agent", f"-config-file={out}/ca1/agent.hcl"), sourced(out)
    with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as server:
        try:
            wait_for("the server", lambda: main(["acl", "token", "list"], environ) == 0 or None)
            yield environ
        finally:
            server.kill()


@pytest.fixture
def join_flag(admin, tmp_path_factory):
    def create():
        file = tmp_path_factory.mktemp("join") / "web.join"
        assert main(["acl", "join-token", "create", "-service=web", f"-out={file}"], admin) == 0
        return f"-join-file={file}"

    return create


@pytest.fixture
def server(system, folder, capsys):
    """A machine whose server has run."""
    system.server(folder)
    for name in STORED - {AGENT, SECRET}:
        system.write(name, marker("ca1", system.text(SECRET)) if name.endswith("node.json") else "")
    capsys.readouterr()
    return system


def left(system):
    """Return the names of all files, but for those of the kernel."""
    files = {str(each.relative_to(system.root)) for each, content in system.files().items() if content}
    return files - {"proc/self/mounts"}
