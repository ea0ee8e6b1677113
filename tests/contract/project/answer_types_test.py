"""Commands read answers with the types that the server declares, so a renamed member fails mypy."""

import re
import subprocess
import sys

from scripts.dev import answer_types
from scripts.dev.answer_types import ROOT

READS = ('mode["{}"]', 'mode.get("{}")', 'mode.get("{}", False)', '"{}" in mode', '"{}" not in mode')


def test_the_generated_types_are_current():
    assert not list(answer_types.outdated()), "run scripts/manual"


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
