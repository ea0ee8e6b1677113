"""Throw-away Linux hosts on one network, each with a real systemd as process 1.

A host is a container: it has its own namespaces, a new cgroup, and a root directory in memory. It sees ``/usr`` and
``/etc`` of the machine and its list of packages through overlays, and no other file of it. All hosts share one ``/opt``.
With ``TEST_TREE``, these files come from that directory instead, such as another Debian made by debootstrap. The Python of
the tests is in ``/python``, which is not on the PATH.

A keeper process owns network, files and cgroups. It removes them when its input ends, so also after a killed test.
"""

from __future__ import annotations

import os
import re
import shutil
import signal
import subprocess
import sys
import uuid
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

from tests.testkit.processes import netns
from tests.testkit.processes.cluster import ROOT, wait_for
from tests.testkit.waiting import HANG_LIMIT

TREE = Path(os.environ.get("TEST_TREE", "/"))
SYSTEMD = "/usr/lib/systemd/systemd"
PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
PYTHON = f"python{sys.version_info.major}.{sys.version_info.minor}"
# No other unit exists on a host, so nothing loads modules, sets kernel variables or cleans directories.
UNITS = (
    *(f"{name}.target" for name in ("sysinit", "basic", "multi-user", "sockets", "network", "network-online")),
    "systemd-journald.service",
    "systemd-journald.socket",
    "nginx.service",
)
# These capabilities reach beyond the namespaces.
_DROPPED = (
    "-sys_module,-sys_time,-sys_boot,-sys_rawio,-sys_pacct,-syslog,-wake_alarm,-block_suspend,"
    "-mac_admin,-mac_override,-audit_control,-audit_read,-audit_write"
)
_CONFINED = ("setpriv", "--bounding-set", _DROPPED, "env", "-i", f"PATH={PATH}")

# Both scripts run in the directory of a host. $1 is its name, $2 the tree, and $3 the prefix of Python.
_CREATE = f"""
umask 022
mkdir -p root ../opt && cd root
mkdir -p dev etc home opt proc python run sys usr var/cache/apt var/lib/apt var/lib/dpkg var/lib/nginx var/log/apt var/log/nginx var/log/journal
mkdir -m 700 root
mkdir -m 1777 tmp var/tmp
ln -s ../run var/run
for name in bin sbin lib lib64; do ln -s usr/$name $name; done
for name in usr etc var/lib/dpkg; do
    mkdir -p ../$name.upper ../$name.work
    mount -t overlay -o lowerdir="$2"/$name,upperdir=../$name.upper,workdir=../$name.work overlay $name
done
mount --bind ../../opt opt
mount --bind -o ro "$3" python
for name in etc/systemd usr/local usr/lib/systemd/system usr/lib/systemd/system-generators; do
    mount -t tmpfs -o mode=755 empty $name
done
mkdir -p etc/systemd/system/sysinit.target.wants usr/local/bin
for name in {" ".join(UNITS)}; do cp "$2"/usr/lib/systemd/system/$name usr/lib/systemd/system/; done
ln -s /usr/lib/systemd/system/systemd-journald.service etc/systemd/system/sysinit.target.wants/
rm -f etc/hostname etc/hosts etc/machine-id etc/resolv.conf
echo $1 > etc/hostname
echo 127.0.0.1 localhost $1 > etc/hosts
tr -d - < /proc/sys/kernel/random/uuid > etc/machine-id
"""
_BOOT = f"""
umask 022
mount --rbind root root && cd root
mount -t proc proc proc
mount --bind -o ro proc/sys proc/sys
test ! -e proc/sysrq-trigger || mount --bind -o ro proc/sysrq-trigger proc/sysrq-trigger
mount -t sysfs -o ro sysfs sys
mount -t cgroup2 cgroup2 sys/fs/cgroup
mount -t tmpfs -o mode=755 tmpfs run
mount -t tmpfs -o mode=755 tmpfs dev
cp -a /dev/null /dev/zero /dev/full /dev/random /dev/urandom /dev/tty dev/
mkdir dev/pts run/machine
touch run/exports
mount -t devpts -o newinstance,ptmxmode=666 devpts dev/pts
ln -s pts/ptmx dev/ptmx
pivot_root . run/machine
umount --lazy /run/machine
mount --make-rshared /  # as systemd expects; the machine has no part in these mounts any more
exec {" ".join(_CONFINED)} container=caserver-test {SYSTEMD} --unit=multi-user.target
"""


def with_our_python(command: str) -> str:
    """Let a command create its virtual environment with the Python of the tests, so that copies of our packages fit."""
    return re.sub(r"\bpython3[.\d]* -m venv ", f"/python/bin/{PYTHON} -m venv ", command)


def unavailable() -> str | None:
    """Return why hosts cannot run here; None if they can."""
    path = ":".join(f"{TREE}{each}" for each in (*PATH.split(":"), Path(SYSTEMD).parent))
    missing = [name for name in ("systemd", "nginx", "curl", "useradd") if shutil.which(name, path=path) is None]
    if missing:
        return f"not installed: {', '.join(missing)}"
    if "overlay" not in Path("/proc/filesystems").read_text().split():
        return "the kernel has no overlay file system"
    if (cgroup := _own_cgroup()) is None or not os.access(cgroup, os.W_OK):
        return "cannot create a cgroup of version 2"
    return netns.unavailable()


class Host:
    """A running host, with a shell of root that keeps its exported variables."""

    def __init__(self, name: str, number: int, keeper: subprocess.Popen[str]) -> None:
        self.name, self.address = name, f"{netns.PREFIX}.{number}"
        self.command_timeout = HANG_LIMIT  # seconds
        self._keeper = keeper
        self._pid = 0

    def boot(self) -> None:
        """Start the host. A running one first loses its power."""
        print(self.name, file=self._keeper.stdin, flush=True)
        answer = self._keeper.stdout.readline()
        assert answer, f"{self.name} did not boot"
        self._pid = int(answer)
        self.run("systemctl is-system-running --wait")

    def shut_down(self) -> None:
        """Stop all units in their order, as ``poweroff`` does before the power goes."""
        target = "[Unit]\\nDefaultDependencies=no\\nAllowIsolate=yes\\n"
        self.run(
            f"printf '{target}' > /run/systemd/system/shutdown.target; systemctl daemon-reload; "
            "systemctl start --no-block --job-mode=replace-irreversibly shutdown.target"
        )

    def path(self, name: str) -> Path:
        """Return the way from the test to a file of the host."""
        return Path(f"/proc/{self._pid}/root", name.removeprefix("/"))

    def attempt(self, command: str) -> subprocess.CompletedProcess[str]:
        # Only a host has /run/exports, so no command can run on the machine by mistake.
        keep = "export -p > /run/exports.$$; mv /run/exports.$$ /run/exports"  # whole, for commands that run meanwhile
        script = f"set -eo pipefail; . /run/exports; cd\n{command}\n{keep}"
        return subprocess.run(
            ["nsenter", "--target", str(self._pid), "--all", *_CONFINED, "HOME=/root", "bash", "-c", script],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            umask=0o022,
            timeout=self.command_timeout,
            check=False,
        )

    def run(self, command: str) -> str:
        """Return the output of a command. If it fails, show the journal, too."""
        done = self.attempt(command)
        assert done.returncode == 0, (
            f"{self.name}# {command}\n{done.stdout}\n{self.attempt('journalctl --lines=40').stdout}"
        )
        return done.stdout


@contextmanager
def booted(directory: Path, names: Sequence[str]) -> Iterator[dict[str, Host]]:
    """Run hosts whose addresses end with 1, 2 and so on. ``directory`` must not exist."""
    with subprocess.Popen(
        [sys.executable, "-m", __name__, str(directory), *names],
        cwd=ROOT,
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
        start_new_session=True,  # it must outlive a signal to the process group of the test
    ) as keeper:
        hosts = {name: Host(name, number, keeper) for number, name in enumerate(names, 1)}
        for host in hosts.values():
            host.boot()
        yield hosts


def _own_cgroup() -> Path | None:
    mounts = [line.split() for line in Path("/proc/mounts").read_text().splitlines()]
    top = next((mount[1] for mount in mounts if mount[2] == "cgroup2"), None)
    return None if top is None else Path(top + Path("/proc/self/cgroup").read_text().rpartition("0::")[2].strip())


class _Container:
    """A host as the keeper sees it."""

    def __init__(self, directory: Path, network: list[str]) -> None:
        self._directory, self._network = directory, network
        self._cgroup = _own_cgroup() / f"caserver-test-{uuid.uuid4().hex}"
        self._unshare: subprocess.Popen[str] | None = None
        self._pid = 0
        directory.mkdir()
        create = ["sh", "-ec", _CREATE, "-", directory.name, TREE, sys.base_prefix]
        subprocess.run(create, cwd=directory, stdout=sys.stderr, check=True)

    def start(self) -> int:
        """Return the process ID of systemd, once it takes commands."""
        self._cgroup.mkdir()
        # /proc is still that of the machine, so it has the process ID that the keeper needs.
        enter = 'read pid rest < /proc/self/stat; echo $pid; echo 0 > "$0"; exec unshare --cgroup sh -ec "$1" >&2'
        unshare = ["unshare", "--mount", "--pid", "--uts", "--ipc", "--kill-child", "sh", "-ec", enter]
        self._unshare = subprocess.Popen(
            ["setpriv", "--pdeathsig", "KILL", *self._network, *unshare, str(self._cgroup / "cgroup.procs"), _BOOT],
            cwd=self._directory,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            text=True,
        )
        self._pid = int(self._unshare.stdout.readline())
        root = Path(f"/proc/{self._pid}/root")

        def listens() -> bool | None:
            assert self._unshare.poll() is None, "systemd has ended"
            return all((root / name).exists() for name in ("run/machine", "run/systemd/private")) or None

        wait_for("systemd", listens)
        return self._pid

    def stop(self) -> None:
        if self._unshare is not None and self._unshare.poll() is None:
            with suppress(ProcessLookupError):
                os.kill(self._pid or self._unshare.pid, signal.SIGKILL)  # the kernel ends the rest of the host
            self._unshare.communicate()
        self._pid = 0
        for path, _, _ in os.walk(self._cgroup, topdown=False):
            Path(path).rmdir()


def _keep(directory: Path, names: Sequence[str]) -> None:
    """Boot the host that each line of the input names, and answer with its process ID."""
    netns.reexecute()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    netns.mount_small(directory, mebibytes=4096)
    with netns.Networks(len(names)) as networks:
        hosts = {name: _Container(directory / name, networks.prefix(number)) for number, name in enumerate(names, 1)}
        try:
            for line in sys.stdin:
                hosts[line.strip()].stop()
                print(hosts[line.strip()].start(), flush=True)  # noqa: T201 - the answer
        finally:
            for host in hosts.values():
                host.stop()


if __name__ == "__main__":
    _keep(Path(sys.argv[1]), sys.argv[2:])
