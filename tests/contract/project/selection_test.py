"""Each test is in one part, each part runs in one job, and a job names its slowest files."""

from __future__ import annotations

import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests import parts
from tests.conftest import LONGEST

ROOT = Path(__file__).resolve().parents[3]
WORKFLOWS = ROOT / ".github/workflows"
SAMPLE = """
import pytest
def test_plain(): pass
@pytest.mark.slow
def test_slow(): pass
@pytest.mark.program
def test_program(): pass
@pytest.mark.story
@pytest.mark.program
def test_story(): pass
@pytest.mark.quick(cases=2)
@pytest.mark.parametrize("case", [pytest.param(0, marks=pytest.mark.slow), 1, 2, 3, pytest.param(4, marks=pytest.mark.story)])
def test_cases(case): pass
"""
PLUGIN = """
from tests import durations, parts
def pytest_addoption(parser):
    parts.add_options(parser)
    durations.add_option(parser)
def pytest_configure(config):
    config.pluginmanager.register(parts.Parts(config))
    config.pluginmanager.register(durations.Durations(config))
"""
TIERS = ("unit", "e2e")
QUICK = {"unit:plain", "unit:cases[1]", "unit:cases[2]", "e2e:cases[1]", "e2e:cases[2]"}
SLOW = {"e2e:plain", *(f"{tier}:{name}" for tier in TIERS for name in ("slow", "program", "cases[0]", "cases[3]"))}
STORIES = {f"{tier}:{name}" for tier in TIERS for name in ("story", "cases[4]")}


def printed_by_pytest(directory, files, *options):
    for name, text in {"plugin.py": PLUGIN, **files}.items():
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_text(text)
    command = [sys.executable, "-P", "-m", "pytest", "-p", "plugin", "-q", "--import-mode=importlib", *options]
    environ = {"PYTHONPATH": f"{ROOT}:{directory}", "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    return subprocess.run(command, cwd=directory, env=environ, capture_output=True, text=True, check=False).stdout


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize(
    ("options", "expected"),
    [
        (["--part=quick"], QUICK),
        (["--part=slow"], SLOW),
        (["--part=stories"], STORIES),
        (["--part=quick", "--programs"], QUICK | {"unit:program", "e2e:program"}),
        (["--part=quick", "--whole=tests/e2e/"], QUICK | {each for each in SLOW | STORIES if each.startswith("e2e")}),
        (["--part=quick", "-k", "3"], set()),
    ],
)
def test_each_test_is_in_one_part(tmp_path, options, expected):
    printed = printed_by_pytest(tmp_path, {f"tests/{tier}/{tier}_test.py": SAMPLE for tier in TIERS}, "--co", *options)

    assert "deselected" in printed
    assert {
        f"{line.split('/')[1]}:{line.partition('::test_')[2]}" for line in printed.split() if "::" in line
    } == expected


@pytest.mark.slow
def test_a_file_of_stories_can_have_a_quick_test(tmp_path):
    sample = "import pytest\npytestmark = pytest.mark.story\ndef test_long(): pass\n@pytest.mark.quick\ndef test_short(): pass"

    printed = printed_by_pytest(tmp_path, {"a_test.py": sample}, "--co", "--part=quick")

    assert re.findall(r"::(\w+)", printed) == ["test_short"]


def test_each_part_runs_in_one_job_and_no_skip_passes():
    jobs = (ROOT / ".ci/run").read_text() + (WORKFLOWS / "stories.yml").read_text()

    runs = re.findall(r"^(?: +- run: )?scripts/test ?(\w*) -q --fail-on-skip", jobs, re.MULTILINE)

    assert tuple(each or "quick" for each in runs) == parts.PARTS


def test_every_action_is_pinned_by_commit():
    actions = [each for file in WORKFLOWS.iterdir() for each in re.findall(r"uses: (\S+)", file.read_text())]

    assert actions
    assert [each for each in actions if not re.search(r"@[0-9a-f]{40}$", each)] == []


def test_scripts_test_knows_every_tier():
    tiers = {path.relative_to(ROOT).parts[1] for path in (ROOT / "tests").rglob("*_test.py")}
    listed = (ROOT / "scripts/test").read_text().partition("paths=(tests/{")[2].partition("}")[0]

    assert set(listed.split(",")) == tiers


def test_the_longest_files_exist():
    assert [name for name in LONGEST if not (ROOT / f"tests/{name}_test.py").exists()] == []


COMPUTES = """
import subprocess, sys
CODE = "import time\\nwhile time.process_time() < 1: pass\\nprint(flush=True)\\ninput()"
running = []
def test_ended_child(): subprocess.run([sys.executable, "-c", CODE], input=b"\\n")
def test_running_child():
    running.append(subprocess.Popen([sys.executable, "-c", CODE], stdin=subprocess.PIPE, stdout=subprocess.PIPE))
    running[0].stdout.readline()
"""


@pytest.mark.slow
@pytest.mark.parametrize("workers", [0, 1])
def test_the_time_of_a_file_includes_its_children(tmp_path, workers):
    files = {"computes_test.py": COMPUTES, "idle_test.py": "def test(): pass"}

    printed = printed_by_pytest(tmp_path, files, "--slowest-files=1", "-p", "xdist.plugin", f"-n{workers}")

    rows = re.findall(r"^ +(\d+) s +(\d+) s  (.*)", printed, re.MULTILINE)
    assert [(int(elapsed) >= 2, int(processor) >= 2, name) for elapsed, processor, name in rows] == [
        (True, True, "computes_test.py"),
        (True, True, "all 2 files"),
    ]
