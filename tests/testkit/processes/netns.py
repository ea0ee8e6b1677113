"""Network namespaces for real servers, one for each, connected by a bridge; tests can lose messages between them.

It works only in a network and mount namespace of this program, which ``reexecute`` creates. So it never touches the
interfaces, routes and mounts of the machine, and the kernel removes everything at the end. A permanent neighbour entry with
an unused address loses the packets of one direction, without a packet filter.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from collections.abc import Iterable
from pathlib import Path
from types import TracebackType
from typing import Self

from tests.testkit.waiting import HANG_LIMIT

NEEDED = ("ip", "unshare", "nsenter", "setpriv", "mount")
PREFIX = "10.77.0"
UNUSED = "02:00:00:00:00:ff"  # the address of no interface
OUTSIDE = "TORTURE_OUTER_NAMESPACES"  # environment variable: the original namespaces of this program
UNSHARE = ("unshare", "--net", "--mount", "--propagation", "private", "--")
_PROBE = "ip link add probe0 type veth peer name probe1 && ip link add probe2 type bridge"

Direction = tuple[int, int]  # numbers of sender and receiver


def unavailable() -> str | None:
    """Return why namespaces cannot be created here; None if they can."""
    missing = [name for name in NEEDED if shutil.which(name) is None]
    if missing:
        return f"not installed: {', '.join(missing)}"
    done = subprocess.run(
        [*UNSHARE, "sh", "-c", _PROBE], capture_output=True, text=True, timeout=HANG_LIMIT, check=False
    )
    return None if done.returncode == 0 else f"cannot create namespaces: {done.stderr.strip()}"


def reexecute() -> None:
    """Restart this program in its own namespaces. Return if it runs there already."""
    if OUTSIDE in os.environ:
        return
    command = [*UNSHARE, sys.executable, *sys.orig_argv[1:]]  # sys.argv lacks -m
    os.execvpe(UNSHARE[0], command, {**os.environ, OUTSIDE: " ".join(_own())})  # noqa: S606 - no shell wanted


def _own() -> list[str]:
    return [str(Path(f"/proc/self/ns/{kind}").readlink()) for kind in ("net", "mnt")]


def _require_own_namespaces() -> None:
    outside = os.environ.get(OUTSIDE, "").split()
    if len(outside) != len(_own()) or set(outside) & set(_own()):
        raise RuntimeError("this program has no namespaces of its own; call reexecute first")


class Networks:
    """The namespaces of the servers, numbered from 1; use it as a context manager."""

    def __init__(self, count: int) -> None:
        _require_own_namespaces()
        self.numbers = range(1, count + 1)
        self._holders: list[subprocess.Popen[bytes]] = []
        self._lost: set[Direction] = set()

    def __enter__(self) -> Self:
        self._batch(None, "link set lo up", "link add br0 type bridge", f"addr add {PREFIX}.254/24 dev br0")
        self._batch(None, "link set br0 up")
        for number in self.numbers:
            self._add(number)
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        for holder in self._holders:
            holder.kill()
            holder.wait()

    def _add(self, number: int) -> None:
        holder = subprocess.Popen(
            ["setpriv", "--pdeathsig", "KILL", "unshare", "--net", "--", "sh", "-c", "echo; exec sleep 86400"],
            stdout=subprocess.PIPE,
        )
        self._holders.append(holder)
        assert holder.stdout is not None
        holder.stdout.readline()  # the namespace exists now
        self._batch(None, f"link add v{number} type veth peer name w{number}", f"link set w{number} netns {holder.pid}")
        self._batch(None, f"link set v{number} master br0 up")
        self._batch(
            number,
            "link set lo up",
            f"link set w{number} name eth0",
            f"addr add {self.address(number)}/24 dev eth0",
            "link set eth0 up",
        )

    def address(self, number: int) -> str:
        return f"{PREFIX}.{number}"

    def prefix(self, number: int) -> list[str]:
        """Return the command that runs another one as server ``number`` with the same process ID."""
        return ["nsenter", "--target", str(self._holders[number - 1].pid), "--net", "--"]

    def lose(self, directions: Iterable[Direction]) -> None:
        """Lose messages in exactly these directions from now on."""
        wanted = set(directions)
        for number in self.numbers:
            healed = [f"neigh del {self.address(to)} dev eth0" for at, to in self._lost - wanted if at == number]
            cut = [
                f"neigh replace {self.address(to)} lladdr {UNUSED} dev eth0 nud permanent"
                for at, to in wanted - self._lost
                if at == number
            ]
            self._batch(number, *healed, *cut)
        self._lost = wanted

    def _batch(self, number: int | None, *commands: str) -> None:
        if not commands:
            return
        prefix = [] if number is None else self.prefix(number)
        text = "".join(f"{command}\n" for command in commands)
        subprocess.run([*prefix, "ip", "-batch", "-"], input=text, text=True, check=True, capture_output=True)


def make_local(network: str) -> None:
    """Give all addresses of a network to the loopback interface, in our own network namespace."""
    _require_own_namespaces()
    subprocess.run(["ip", "-batch", "-"], input=f"link set lo up\naddr add {network} dev lo\n", text=True, check=True)


def mount_small(directory: Path, *, mebibytes: int) -> None:
    """Mount a small file system in memory at ``directory``, in our own mount namespace."""
    _require_own_namespaces()
    directory.mkdir(mode=0o700, parents=True)
    options = f"size={mebibytes}m,mode=0700"
    subprocess.run(["mount", "-t", "tmpfs", "-o", options, "caserver-test", str(directory)], check=True)


def unmount_small(directory: Path) -> None:
    """Undo ``mount_small``, so that the directory can be deleted."""
    subprocess.run(["umount", str(directory)], check=True)
