"""The needs of the trial on the machine: tools, downloads, and cgroups."""

from __future__ import annotations

import fcntl
import hashlib
import os
import platform
import re
import shutil
import subprocess
import sys
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path
from typing import NamedTuple

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[2]
CACHE = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache") / "caserver" / "kube"
KUBERNETES = "1.34.3"
_PROGRAMS = (
    *("etcd", "coredns", "docker-compose", "kubernetes-helm=4.2.0", "traefik=3.7.1"),
    *(f"kubernetes-{part}={KUBERNETES}" for part in ("server", "node", "client")),
)
NAMESPACES = ("--net", "--mount", "--cgroup", "--pid", "--uts", "--ipc")
_TOOLS = ("apt-get", "debootstrap", "git", "micromamba", "nsenter", "pivot_root", "tar", "unshare")
_CGROUPS = Path("/sys/fs/cgroup")
_CONTROLLERS = {"cpu", "cpuset", "memory", "pids"}
_DELEGATE = "run it as `systemd-run --scope -p Delegate=yes scripts/kube`"


class Unsuitable(Exception):
    """The machine does not allow the trial."""


class Downloads(NamedTuple):
    """Directories in the cache."""

    debian: Path  # root/ is the file system of the node, the tar files those of the base images
    programs: Path


def require_suitable() -> None:
    """Raise Unsuitable unless the machine allows a node. Nothing is changed."""
    if os.geteuid() != 0:
        raise Unsuitable("it needs root")
    if missing := [each for each in _TOOLS if not shutil.which(each)]:
        raise Unsuitable(f"it needs the programs {', '.join(missing)}")
    tried = subprocess.run(["unshare", *NAMESPACES, "--fork", "true"], capture_output=True, text=True, check=False)
    if tried.returncode != 0:
        raise Unsuitable(f"it needs namespaces of its own ({tried.stderr.strip()})")
    if not os.access(_CGROUPS / "memory" if (_CGROUPS / "memory").is_dir() else _CGROUPS, os.W_OK):
        raise Unsuitable(f"it needs cgroups of its own, but {_CGROUPS} is read-only")


def debian_mirror(targets: str) -> str:
    """Return the first mirror of Debian in lines with the label and the address of each source of apt."""
    for line in targets.splitlines():
        label, _, address = line.rpartition(" ")
        if label == "Debian":
            return address
    raise Unsuitable("apt knows no mirror of Debian; add one to its sources, and run `apt-get update`")


def _cached(name: str, content: str, command: Callable[[Path], list[str]]) -> Path:
    """Return a directory of the cache, after filling it if it is missing or was made for another ``content``."""
    CACHE.mkdir(parents=True, exist_ok=True)
    CACHE.chmod(0o700)  # the file system of the node has setuid programs
    path = CACHE / f"{name}-{hashlib.sha256(content.encode()).hexdigest()[:8]}"
    with (CACHE / "lock").open("w") as lock, ExitStack() as undo:
        fcntl.flock(lock, fcntl.LOCK_EX)
        if (path / "complete").exists():
            return path
        print(f"Downloading {name} into {path}, where it stays for the next run", flush=True)
        shutil.rmtree(path, ignore_errors=True)
        undo.callback(shutil.rmtree, path, ignore_errors=True)
        done = subprocess.run(command(path), stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False)
        if done.returncode != 0:
            raise Unsuitable(f"the download of {name} failed:\n{done.stdout[-2000:]}")
        (path / "complete").touch()
        undo.pop_all()
    return path


def _get_debian(path: Path) -> list[str]:
    targets = subprocess.check_output(["apt-get", "indextargets", "--format", "$(LABEL) $(REPO_URI)"], text=True)
    # Mounts and processes of the installation end with these namespaces.
    apart = ["unshare", "--mount", "--pid", "--fork", "--kill-child"]
    return [*apart, "bash", str(HERE / "debian.sh"), str(path), debian_mirror(targets)]


def _get_programs(path: Path) -> list[str]:
    return ["micromamba", "create", "-q", "-y", "-p", str(path), "-c", "conda-forge", *_PROGRAMS]


def wheels(source: Path) -> Path:
    """Return a directory with the files that the lock files of a clone name, for the Python of the image."""
    locks = [source / "requirements.lock", source / "requirements-build.lock"]
    python = re.findall(r"^FROM python:([\d.]+)", (source / "deploy/Dockerfile").read_text(), re.MULTILINE)[0]
    command = [sys.executable, "-m", "pip", "download", "-q", "--no-deps", f"--python-version={python}"]
    command += [f"--platform=manylinux{each}_{platform.machine()}" for each in ("_2_34", "_2_28", "2014")]
    command += [f"--requirement={each}" for each in locks]
    content = python + "".join(each.read_text() for each in locks)
    return _cached("wheels", content, lambda path: [*command, f"--dest={path}"])


def download() -> Downloads:
    """Return what a node consists of. Only this and ``wheels`` use the network of the machine."""
    debian = _cached("debian", (HERE / "debian.sh").read_text(), _get_debian)
    return Downloads(debian, _cached("programs", " ".join(_PROGRAMS), _get_programs))


def own_cgroups(listing: str, *, unified: bool) -> list[Path]:
    """Return the directories of the cgroups in the text of ``/proc/self/cgroup``."""
    entries = [line.split(":", 2)[1:] for line in listing.splitlines()]
    return [_CGROUPS / name.removeprefix("name=") / path.lstrip("/") for name, path in entries if bool(name) != unified]


def _remove(group: Path) -> None:
    deadline = time.monotonic() + 120
    while group.exists():
        try:
            for directory, _, _ in os.walk(group, topdown=False):
                Path(directory).rmdir()
        except OSError:  # killed processes take a moment to leave
            if time.monotonic() > deadline:
                raise
            time.sleep(0.2)


def _push_down(group: Path, child: Path) -> list[str]:
    """Move the processes of a cgroup v2 into a new child, so that children get controllers; return those."""
    child.mkdir()
    for pid in (group / "cgroup.procs").read_text().split():
        (child / "cgroup.procs").write_text(pid)
    controllers = (group / "cgroup.controllers").read_text().split()
    (group / "cgroup.subtree_control").write_text(" ".join(f"+{each}" for each in controllers))
    return controllers


class Cgroups:
    """The cgroups of a node. They lie below those of the caller, whose limits therefore still apply."""

    def __init__(self, name: str, undo: ExitStack) -> None:
        self._unified = (_CGROUPS / "cgroup.controllers").exists()
        parents = own_cgroups(Path("/proc/self/cgroup").read_text(), unified=self._unified)
        if self._unified:
            self._make_room(parents[0], undo)
        self.paths = [each / name for each in parents]
        for group in self.paths:
            group.mkdir()
            undo.callback(_remove, group)
            for setting in ("cpuset.cpus", "cpuset.mems"):
                if not self._unified and (group / setting).exists():
                    (group / setting).write_text((group.parent / setting).read_text())

    @staticmethod
    def _make_room(own: Path, undo: ExitStack) -> None:
        """Let children of the caller's cgroup v2 have controllers. That is allowed only if nobody shares it."""
        if set((own / "cgroup.subtree_control").read_text().split()) >= _CONTROLLERS:
            return
        is_alone = (own / "cgroup.procs").read_text().split() == [str(os.getpid())]
        if not is_alone or not set((own / "cgroup.controllers").read_text().split()) >= _CONTROLLERS:
            raise Unsuitable(f"it needs a cgroup of its own with {', '.join(sorted(_CONTROLLERS))}; {_DELEGATE}")
        controllers = _push_down(own, own / "caller")
        undo.callback(_remove, own / "caller")
        undo.callback((own / "cgroup.procs").write_text, str(os.getpid()))
        undo.callback((own / "cgroup.subtree_control").write_text, " ".join(f"-{each}" for each in controllers))

    def settle(self) -> None:
        """Prepare for a kubelet, once the first process has made these cgroups the root of its namespace."""
        if self._unified:
            _push_down(self.paths[0], self.paths[0] / "init")
            self.paths = [self.paths[0] / "init"]
