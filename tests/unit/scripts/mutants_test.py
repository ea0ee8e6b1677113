"""``scripts/mutants`` tells noticed bugs from survivors, and changes nothing in the working tree."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from scripts.dev.mutants.edits import mutants_of, with_bug, with_probes
from scripts.dev.mutants.plugin import OWN_MARKS
from scripts.dev.mutants.run import git, main

ROOT = Path(__file__).resolve().parents[3]
COMMITTED = "def is_old(age):\n    return age > 90\n"
ADDED = """\
def is_adult(age):
    return age >= 18
def is_child(age):
    return age < 14
"""
TESTS = """\
import os, pytest, subprocess, sys
from caserver.ages import is_child
@pytest.fixture
def nobody():
    os.seteuid(os.getuid() or 65534)
    yield
    os.seteuid(os.getuid())
def test_as_another_user(nobody):
    pass
def test_broken():
    assert is_child(50)
def test_child():
    assert is_child(3)
def test_adult():
    subprocess.check_call([sys.executable, "-c", "from caserver.ages import *; assert is_adult(18)"], env={})
"""
PASSING_ONCE = """\
import os
from caserver.ages import is_adult, is_child
AT_IMPORT = is_adult(18)
def test_passes_only_once():
    assert is_child(3)
    os.mkdir("once")
def test_adult():
    assert AT_IMPORT
"""
WAITING = """\
import pytest, sys
@pytest.fixture
def server():
    yield
    print("stopped", flush=True)
def test_waits(server):
    print("started", flush=True)
    sys.stdin.read()
"""
SOURCE = """\
def describe(numbers, log):
    log.append("called")
    large = [number for number in numbers if number > 1 and number != 5]
    return f"{large if large else 'none'}"
"""


@pytest.fixture
def project(tmp_path):
    runner = f"PYTEST_DISABLE_PLUGIN_AUTOLOAD=1 PYTHONPATH={ROOT} exec {sys.executable} -m pytest -p xdist -p timeout"
    files = {"caserver/__init__.py": "", "caserver/ages.py": COMMITTED, "scripts/test": f'#!/bin/sh\n{runner} "$@"\n'}
    for name, text in files.items():
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).write_text(text)
    (tmp_path / "scripts/test").chmod(0o755)
    git(tmp_path, "init", "--initial-branch=main")
    commit(tmp_path)
    return tmp_path


def commit(project):
    git(project, "add", ".")
    git(project, "-c", "user.name=test", "-c", "user.email=test@example.com", "commit", "-m", "change")


def described(source, numbers):
    names = {}
    log = []
    exec(source, names)  # noqa: S102 - the text above
    return names["describe"](numbers, log), len(log)


def test_each_mutant_changes_the_behaviour():
    def behaviour(source):
        return described(source, []), described(source, [1, 2, 5])

    mutants = mutants_of("file.py", SOURCE, range(5))

    assert len(mutants) == 10
    assert behaviour(SOURCE) not in [behaviour(with_bug(SOURCE, mutant)) for mutant in mutants]


def test_probes_change_no_result_and_mark_only_the_code_that_ran(tmp_path, monkeypatch):
    monkeypatch.delenv(OWN_MARKS, raising=False)
    marks = {mutant: tmp_path / str(number) for number, mutant in enumerate(mutants_of("file.py", SOURCE, range(5)))}
    for mark in marks.values():
        mark.touch()
    before = {mutant: mark.stat().st_mtime_ns for mutant, mark in marks.items()}
    probed = with_probes(SOURCE, marks)

    assert described(probed, []) == ("none", 1)
    assert {mutant.before.lineno for mutant in marks if marks[mutant].stat().st_mtime_ns != before[mutant]} == {2, 4}
    assert described(probed, [1, 2, 5]) == ("[2]", 1)


@pytest.mark.slow
def test_each_bug_in_edited_and_new_files_gets_its_verdict(project, capsys):
    (project / "caserver/ages.py").write_text(COMMITTED + ADDED)
    (project / "caserver/new.py").write_text("def greet():\n    print()\n")
    (project / "ages_test.py").write_text(TESTS)
    status = git(project, "status", "--short")

    assert main(["--seed=1", "-n", "2"], project) == 1

    printed = capsys.readouterr().out
    assert "ages.py:4: age >= 18  ->  age > 18\n    noticed by ages_test.py::test_adult\n" in printed
    assert "ages.py:6: age < 14  ->  age <= 14\n    SURVIVED\n" in printed
    assert "new.py:2: print()  ->  pass\n    NOT REACHED" in printed
    assert printed.endswith("noticed 1 of 3 bugs.\n")
    assert (project / "caserver/ages.py").read_text() == COMMITTED + ADDED
    assert git(project, "status", "--short") == status


@pytest.mark.slow
def test_a_run_without_changes_or_without_tests_is_no_success(project, capsys):
    with pytest.raises(SystemExit):
        main([], project)
    assert "give an earlier --base" in capsys.readouterr().err

    (project / "caserver/ages.py").write_text(ADDED)
    with pytest.raises(SystemExit, match="has failed without a bug"):
        main(["missing_test.py"], project)


@pytest.mark.slow
def test_commits_on_main_are_tried_and_a_flaky_test_notices_nothing(project, capsys):
    git(project, "branch", "pushed")
    git(project, "branch", "--set-upstream-to=pushed")
    (project / "caserver/ages.py").write_text(COMMITTED + ADDED)
    (project / "ages_test.py").write_text(PASSING_ONCE)
    commit(project)

    assert main([], project) == 1

    printed = capsys.readouterr().out
    assert "age > 18\n    noticed by ages_test.py::test_adult\n" in printed
    assert "age <= 14\n    SURVIVED\n" in printed


@pytest.mark.slow
@pytest.mark.parametrize("stop", [signal.SIGINT, signal.SIGTERM])
def test_a_stopped_run_ends_its_tests_and_deletes_its_copy(project, tmp_path_factory, stop):
    (project / "caserver/ages.py").write_text(ADDED)
    (project / "ages_test.py").write_text(WAITING)
    temporary = tmp_path_factory.mktemp("temporary")
    environ = {**os.environ, "PYTHONPATH": str(ROOT), "TMPDIR": str(temporary)}
    command = [sys.executable, "-m", main.__module__, "-s"]

    with subprocess.Popen(command, cwd=project, env=environ, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as run:
        assert b"started\n" in run.stdout
        run.send_signal(stop)
        assert b"stopped" in run.stdout.read()

    assert run.returncode == 130
    assert not list(temporary.iterdir())
