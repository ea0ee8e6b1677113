"""Types the manual on hosts with systemd, each command on the machine that its prompt names.

The hosts have no SSH and reach no index, so this module stands in for ``ssh``, ``scp`` and ``pip install``.
"""

from __future__ import annotations

import importlib.metadata
import re
import shlex
import shutil
import subprocess
import uuid
from collections.abc import Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from packaging.requirements import Requirement

from tests.testkit.manual import Typed, compare, steps
from tests.testkit.processes import netns
from tests.testkit.processes.cluster import wait_for
from tests.testkit.processes.hosts import PYTHON, Host, with_our_python

_PEER = re.compile(r"^curl |^psql |/bin/python ")  # a real program that connects to another one
_REFUSAL = re.compile(r"^curl: \(|^psql: error|^Refused", re.MULTILINE)


def copy_packages(names: Iterable[str], target: Path) -> None:
    """Copy installed packages of this environment into another ``site-packages``."""
    for name in names:
        for file in importlib.metadata.files(name):
            if ".." not in file.parts and file.locate().exists() and not (target / file).exists():
                (target / file).parent.mkdir(parents=True, exist_ok=True)
                shutil.copy2(file.locate(), target / file)


def _with_dependencies(name: str) -> set[str]:
    needs = map(Requirement, importlib.metadata.requires(name) or ())
    wanted = (each.name for each in needs if not each.marker or each.marker.evaluate({"extra": ""}))
    return {name}.union(*map(_with_dependencies, wanted))


def is_refusal(step: Typed) -> bool:
    """Return whether the manual shows that this command is refused."""
    return bool(_REFUSAL.search(step.shown))


class Reader:
    """A person who follows the manual. ``machines`` has the host of each prompt."""

    def __init__(self, machines: Mapping[str, Host]) -> None:
        self.machines = machines
        self.peers: list[Typed] = []  # the checks so far in which a peer gets in, or is refused

    def follow(self, *links: str) -> None:
        """Type whole sections."""
        for link in links:
            for step in steps(link):
                if link.endswith("#check"):
                    self.check(step)
                    self.peers += [step] if _PEER.search(step) else []
                else:
                    self.type(step)

    def check_peers(self) -> None:
        """Repeat all checks of peers so far."""
        with ThreadPoolExecutor(4) as pool:
            list(pool.map(self.check, self.peers))

    def type(self, step: Typed, *, on: str = "", **values: str) -> str:
        """Type a command once, with ``values`` for its placeholders. It must succeed, and print what the manual shows."""
        command = re.sub(r"\b[A-Z_]+\b", lambda word: values.get(word[0], word[0]), step)
        code, printed = self.attempt(on or step.machine, command)
        assert code == 0, f"{on or step.machine}# {command}\n{printed}"
        compare(step, printed)
        return printed

    def check(self, step: Typed) -> None:
        """Repeat a command until it prints what the manual shows: a script is faster than a reload.

        A peer that must be refused gets no second try if it gets in.
        """

        def is_as_shown() -> bool | None:
            code, printed = self.attempt(step.machine, step)
            assert code or not is_refusal(step), f"the wrong peer got in:\n{step.machine}# {step}\n{printed}"
            try:
                assert code == 0 or is_refusal(step), printed
                compare(step, printed)
            except AssertionError as exc:
                print(exc)  # noqa: T201 - shown if the test fails
                return None
            return True

        wait_for(f"the shown result of `{step}`", is_as_shown, poll=1)

    def attempt(self, machine: str, command: str) -> tuple[int, str]:
        """Return the exit code and the output of a command."""
        host, command = self.machines[machine], command.replace("10.0.0.", f"{netns.PREFIX}.").replace("\\\n", "")
        if command.startswith("scp "):
            *_, source, target = command.split()
            subprocess.run(["cp", "-a", self._place(host, source), self._place(host, target)], check=True)
            return 0, ""
        if pip := re.fullmatch(r"(\S+)/bin/pip install (\w+)", command):
            copy_packages(_with_dependencies(pip[2]), host.path(f"{pip[1]}/lib/{PYTHON}/site-packages"))
            host.run(f"chmod -R a+rX {pip[1]}")
            return 0, ""
        if re.search(r"(^|\| +)ssh ", command):
            return self._pipe(host, *command.split(" | "))
        done = host.attempt(with_our_python(command).replace("-m venv ", "-m venv --without-pip "))
        return done.returncode, done.stdout

    def _pipe(self, here: Host, *commands: str) -> tuple[int, str]:
        piped, printed, file = "", "", f"/run/{uuid.uuid4()}"
        for command in commands:
            first, address, *words = shlex.split(command)
            # Like SSH, this loses one level of quotes.
            host, line = (self._at(address), " ".join(words)) if first == "ssh" else (here, command)
            done = host.attempt(f"printf %s {shlex.quote(piped)} | {line} | cat > {file}")
            piped, printed = host.path(file).read_text(), printed + done.stdout
            host.path(file).unlink()
            if done.returncode:
                break
        return done.returncode, printed + piped

    def _at(self, address: str) -> Host:
        return next(each for each in self.machines.values() if each.address == address)

    def _place(self, here: Host, name: str) -> Path:
        address, _, path = name.rpartition(":")
        return (self._at(address) if address else here).path(str(Path("/root", path)))
