"""Every program of ``scripts/`` finds its imports as its command starts it, without PYTHONPATH."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

SCRIPTS = Path(__file__).resolve().parents[3] / "scripts"
SHELL = {
    each.name: each.read_text() for each in sorted(SCRIPTS.iterdir()) if each.is_file() and each.suffix in ("", ".sh")
}
PROGRAMS = sorted({"scripts.lock", *re.findall(r"exec python -m (scripts\S+)", "".join(SHELL.values()))})
# The simulator is imported when it runs, after the hashes of strings are fixed.
ARGUMENTS = {"scripts.trials.sim": ["--seed=1", "--steps=1"]}


@pytest.mark.slow
@pytest.mark.parametrize("program", PROGRAMS)
def test_a_program_starts(program: str) -> None:
    environ = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}
    command = [sys.executable, "-m", program, *ARGUMENTS.get(program, ["--help"])]

    done = subprocess.run(command, cwd=SCRIPTS.parent, env=environ, capture_output=True, text=True, check=False)

    assert done.returncode == 0, done.stderr
    assert done.stdout


@pytest.mark.parametrize("name", SHELL)
def test_a_shell_script_can_be_parsed(name: str) -> None:
    assert subprocess.run(["bash", "-n", str(SCRIPTS / name)], check=False).returncode == 0
