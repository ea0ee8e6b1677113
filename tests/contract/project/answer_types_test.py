"""Commands read answers with the types that the server declares, so a renamed member fails mypy."""

import re
import subprocess
import sys

import pytest

from scripts.dev import answer_types
from scripts.dev.answer_types import ROOT

READS = ('mode["{}"]', 'mode.get("{}")', 'mode.get("{}", False)', '"{}" in mode', '"{}" not in mode')


@pytest.mark.slow
def test_the_generated_types_are_current():
    assert not list(answer_types.outdated()), "run scripts/manual"


def test_commands_decode_answers_only_through_their_routes():
    """``Answer.json`` returns Any, on which mypy accepts every key."""
    files = (ROOT / "caserver" / "cli").rglob("*.py")

    assert {path.name for path in files if ".json()" in path.read_text()} == {"endpoint.py"}


@pytest.mark.slow
def test_mypy_refuses_each_way_to_read_an_undeclared_member(tmp_path):
    right = [f"print({read.format('Enabled')})" for read in READS]
    wrong = [f"print({read.format('Enable')})" for read in READS] + ["print(mode.get(input()))"]
    lines = [
        "from typing import TypedDict",
        'Mode = TypedDict("Mode", {"Enabled": bool})',
        "mode: Mode",
        *right,
        *wrong,
    ]
    program = tmp_path / "reads.py"
    program.write_text("\n".join(lines))

    command = [sys.executable, "-m", "mypy", f"--cache-dir={tmp_path}", program]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)

    assert [lines[int(number) - 1] for number in re.findall(r":(\d+): error:", done.stdout)] == wrong
