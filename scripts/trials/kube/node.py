"""A node with its own network, mounts, cgroups, processes and files, and a terminal in it."""

from __future__ import annotations

import shlex
import shutil
import signal
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from scripts.trials.kube.machine import HERE, NAMESPACES, ROOT, Cgroups, Downloads, Unsuitable, wheels

INTERRUPTS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
_ENVIRONMENT = (
    "HOME=/root",
    "PATH=/usr/local/bin:/usr/sbin:/usr/bin:/opt/programs/bin",
    "KUBECONFIG=/trial/kubernetes/admin.conf",
    "PODMAN_IGNORE_CGROUPSV1_WARNING=1",
)


class Failed(Exception):
    """The trial has found a fault."""


def require(holds: object, fault: str) -> None:
    """Raise Failed with the fault, unless something holds."""
    if not holds:
        raise Failed(fault)


def wait[T](goal: str, reached: Callable[[], T], seconds: float = 120) -> T:
    """Return the first true result of ``reached``; Failed after the timeout. It may raise Failed until then."""
    deadline = time.monotonic() + seconds
    while True:
        try:
            last = ""
            if result := reached():
                return result
        except Failed as exc:
            last = f": {exc}"
        require(time.monotonic() < deadline, f"waited {seconds:.0f} s until {goal}{last}")
        time.sleep(1)


class Node:
    """Runs commands in a node. ``/trial`` there is ``files`` here, and has a copy of the repository in ``clone``."""

    def __init__(self, work: Path) -> None:
        self.enter = work / "enter"
        self.files = work / "trial"
        self.clone = self.files / "clone"
        self._began = time.monotonic()

    def say(self, text: str) -> None:
        """Print a line with the seconds since the start of the node."""
        print(f"{time.monotonic() - self._began:4.0f} s  {text}", flush=True)

    def remember(self, command: str) -> None:
        """Run a command such as ``export`` before each later one, also in the shell of ``enter``."""
        with (self.files / "profile").open("a") as profile:
            profile.write(f"{command}\n")

    def attempt(self, command: str, seconds: float = 420) -> subprocess.CompletedProcess[str]:
        """Run a command of bash; Failed only after the timeout."""
        words = [str(self.enter), "bash", "-o", "pipefail", "-ec", command]
        try:
            return subprocess.run(
                words, stdin=subprocess.DEVNULL, capture_output=True, text=True, timeout=seconds, check=False
            )
        except subprocess.TimeoutExpired as exc:
            raise Failed(f"`{command}` did not end within {seconds:.0f} s") from exc

    def run(self, command: str, seconds: float = 420) -> str:
        """Return the output of a command of bash; Failed unless it succeeds."""
        done = self.attempt(command, seconds)
        require(done.returncode == 0, f"`{command}` failed:\n{done.stdout[-3000:]}{done.stderr[-3000:]}")
        return done.stdout

    def start(self, name: str, command: str) -> None:
        """Run a command in the background, with its output in ``/trial/logs/NAME``."""
        self.run(f"setsid bash -c {shlex.quote(command)} &>> /trial/logs/{name} &")
        (self.files / "logs" / name).touch()

    def log(self, name: str) -> str:
        """Return the output of a command that ``start`` has started."""
        return (self.files / "logs" / name).read_text()

    def start_podman(self, *others: Path) -> None:
        """Start Podman and a registry, with a base image on which the clone and other ones can be built."""
        for source in (self.clone, *others):
            shutil.copytree(wheels(source), self.files / "wheels", dirs_exist_ok=True)
        self.run("bash /opt/scripts/podman.sh")

    def edit(self, path: str, old: str, new: str) -> None:
        """Replace a text in a file of the clone, as a user does with an editor."""
        text = (self.clone / path).read_text()
        require(old in text, f"{path} does not contain {old}")
        self.say(f"edit {path}: {new.strip().splitlines()[0]}")
        (self.clone / path).write_text(text.replace(old, new))


def copy_working_tree(target: Path) -> None:
    """Copy the files that Git tracks or would track."""
    listing = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
    for name in subprocess.check_output(listing, cwd=ROOT, text=True).split("\0"):
        if (ROOT / name).is_symlink() or (ROOT / name).is_file():
            (target / name).parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(ROOT / name, target / name, follow_symlinks=False)


def copy_commit(commit: str, target: Path) -> None:
    """Write the files of a commit."""
    archive = subprocess.run(["git", "archive", "--end-of-options", commit], cwd=ROOT, capture_output=True, check=False)
    if archive.returncode != 0:
        raise Unsuitable(f"the repository has no commit {commit}")
    target.mkdir(parents=True)
    subprocess.run(["tar", "-x", "-C", target], input=archive.stdout, check=True)


def _joining(cgroups: Cgroups) -> str:
    return "".join(f"echo $$ > {shlex.quote(str(each / 'cgroup.procs'))}\n" for each in cgroups.paths)


def _end(first: subprocess.Popen[str]) -> None:
    """End the first process; the kernel then ends all others of its namespace."""
    first.communicate()  # closes its standard input


@contextmanager
def running(downloads: Downloads, commit: str | None) -> Iterator[Node]:
    """Start a node with a commit or the working tree, and remove all of it afterwards."""
    with ExitStack() as undo:
        work = Path(tempfile.mkdtemp(prefix="caserver-kube-", dir="/var/tmp"))
        undo.callback(shutil.rmtree, work)
        try:
            node, cgroups = Node(work), Cgroups(work.name, undo)
        except OSError as exc:
            raise Unsuitable(f"it needs cgroups of its own ({exc})") from exc
        if commit:
            copy_commit(commit, node.clone)
        else:
            copy_working_tree(node.clone)
        node.remember("cd /trial/clone")
        boot = ["unshare", *NAMESPACES, "--fork", "--kill-child", "bash", HERE / "boot.sh", work, *downloads]
        first = subprocess.Popen(
            ["bash", "-ec", f"umask 022\n{_joining(cgroups)}exec {shlex.join(map(str, boot))} 2>&1"],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            start_new_session=True,  # Ctrl-C reaches only the trial, which then cleans up in order
        )
        undo.callback(_end, first)
        if first.stdout is None or (said := first.stdout.readline()) != "up\n":
            raise Unsuitable(f"the node did not start: {said.strip()}")
        cgroups.settle()
        (pid,) = Path(f"/proc/{first.pid}/task/{first.pid}/children").read_text().split()
        shell = shlex.quote('umask 022; . /trial/profile; exec "${@:-bash}"')
        node.enter.write_text(
            f"#!/bin/sh -e\n{_joining(cgroups)}exec nsenter --target {pid} {' '.join(NAMESPACES)} "
            f'/usr/bin/env -i "TERM=${{TERM:-dumb}}" {" ".join(_ENVIRONMENT)} bash -c {shell} enter "$@"\n'
        )
        node.enter.chmod(0o700)
        try:
            yield node
        finally:
            # A second Ctrl-C must not leave half of the node behind.
            handlers = {each: signal.signal(each, signal.SIG_IGN) for each in INTERRUPTS}
            undo.close()
            for each, handler in handlers.items():
                signal.signal(each, handler)
