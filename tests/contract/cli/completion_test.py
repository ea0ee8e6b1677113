"""Completion: the candidates for a line, and the scripts in the installed shells."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from caserver.cli import main
from caserver.cli.frame.verbs import VERBS
from caserver.cli.manual.completion import candidates


@pytest.mark.parametrize(
    ("line", "expected"),
    [
        ("conn", ["connect"]),
        ("connect ", ["ca"]),
        ("connect ca cleanup ", ["forget", "list"]),
        ("snapshot ", ["inspect", "restore", "save"]),
        ("connect ca se", ["service", "set-config"]),
        ("operator ", ["autopilot", "keyring", "migrate", "raft", "recover", "review", "upgrade"]),
        ("snapshot r", ["restore"]),
        ("snapshot save -st", ["-stale"]),
        ("snapshot save --st", ["--stale"]),
        ("snapshot save -token", ["-token-file=", "-token="]),
        ("snapshot save ", []),
        ("snapshot save -token ", []),
        ("snapshot save -token -", []),
        ("snapshot save -stale -http-a", ["-http-addr="]),
        ("completion ", ["bash", "fish", "zsh"]),
        ("help comm", ["commands"]),
        ("help wo", ["workload"]),
        ("nope ", []),
        ("version x -", ["-format=", "-h"]),
    ],
)
def test_candidates_for_a_line(line: str, expected: list[str]) -> None:
    assert candidates(line.split(" "), VERBS) == expected


def test_an_empty_line_gets_all_first_words() -> None:
    assert candidates([""], VERBS) == sorted({verb.split()[0] for verb in VERBS})
    assert candidates([], VERBS) == candidates([""], VERBS)


@pytest.mark.parametrize("verb", VERBS)
def test_every_command_can_be_completed_word_by_word(verb: str) -> None:
    words = verb.split()
    for place, word in enumerate(words):
        assert word in candidates([*words[:place], ""], VERBS)
    assert "-h" in candidates([*words, "-"], VERBS)


def test_completion_words_prints_the_candidates(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["completion", "words", "--", "snapshot", "s"], {}) == 0
    assert capsys.readouterr().out == "save\n"


@pytest.mark.parametrize(("begun", "offered"), [("con", "config\n"), ("conn", "connect\n")])
def test_the_first_word_is_a_released_spelling_only_if_no_name_fits(
    begun: str, offered: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["completion", "words", "--", begun], {}) == 0
    assert capsys.readouterr().out == offered


@pytest.mark.parametrize("words", [[], ["tcsh"], ["bash", "zsh"]])
def test_completion_needs_one_known_shell(words: list[str], capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["completion", *words], {}) == 1
    assert "name one shell: bash, zsh, fish" in capsys.readouterr().err


def run(shell: str, script: str, tmp_path: Path) -> str:
    """Run a script in a shell that finds this caserver."""
    program = tmp_path / "caserver"
    program.write_text(f'#!/bin/sh\nexec {sys.executable} -m caserver "$@"\n')
    program.chmod(0o755)
    (tmp_path / "backup.snap").touch()
    root = Path(__file__).parents[3]
    environ = {
        "PATH": f"{tmp_path}:{os.environ['PATH']}",
        "PYTHONPATH": str(root),
        "HOME": str(tmp_path),
        "TERM": "dumb",
    }
    done = subprocess.run([shell, "-c", script], capture_output=True, text=True, check=False, env=environ, cwd=tmp_path)
    assert done.returncode == 0, done.stderr
    return done.stdout


def completed_by_bash(tmp_path: Path, *words: str) -> list[str]:
    listed = " ".join(f"'{word}'" for word in ("caserver", *words))
    script = (
        'eval "$(caserver completion bash)"\n'
        f"COMP_WORDS=({listed}) COMP_CWORD={len(words)}\n_caserver\n"
        'printf "%s\\n" "${COMPREPLY[@]}"\n'
    )
    return run("bash", script, tmp_path).split()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("words", "expected"),
    [
        (("snapshot", ""), ["inspect", "restore", "save"]),
        (("snapshot", "save", "-tok"), ["-token-file=", "-token="]),
        (("snapshot", "save", "ba"), ["backup.snap"]),
        (("snapshot", "save", "-token", ""), ["backup.snap", "caserver"]),
    ],
)
def test_bash_completes(tmp_path: Path, words: tuple[str, ...], expected: list[str]) -> None:
    assert sorted(completed_by_bash(tmp_path, *words)) == sorted(expected)


FISH = """
caserver completion fish | source
complete -C "caserver snapshot s"
complete -C "caserver snapshot save ba"
"""
ZSH = """
autoload -Uz compinit && compinit -u -d dump
source <(caserver completion zsh)
compadd() { while [ "$1" != -- ]; do shift; done; shift; print -l -- "$@" }
_files() { print backup.snap }
words=(caserver snapshot s) CURRENT=3; _caserver
words=(caserver snapshot save ba) CURRENT=4; _caserver
"""


@pytest.mark.program
@pytest.mark.parametrize(("shell", "script"), [("zsh", ZSH), ("fish", FISH)])
def test_other_shells_complete(tmp_path: Path, shell: str, script: str) -> None:
    if shutil.which(shell) is None:
        pytest.skip(f"{shell} is not installed on this machine")

    assert run(shell, script, tmp_path).split() == ["save", "backup.snap"]
