"""With ``--fail-on-skip``, each kind of skip fails a run of pytest."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[3]
FILES = {
    "conftest.py": """
from tests import skips

pytest_addoption = skips.add_option

def pytest_configure(config):
    config.pluginmanager.register(skips.Skips(config, [skips.Allowed("allowed_test.py", "no tape", "none is sold")]))
""",
    "allowed_test.py": """
import pytest

def test_passes(): pass
def test_tape(): pytest.skip("no tape drive")
""",
    "allowed_test.py.d/other_test.py": """
import pytest

def test_other_reason(): pytest.skip("no disk")
""",
    "module_test.py": """
import pytest

pytest.skip("at collection", allow_module_level=True)
""",
    "kinds_test.py": """
import pytest

@pytest.fixture
def program(): pytest.skip("in a fixture")

@pytest.mark.skipif(True, reason="by mark")
def test_mark(): pass
def test_fixture(program): pass
def test_body(): pytest.skip("no tape drive")
def test_xfail(): pytest.xfail("known to fail")
""",
}


def run(directory: Path, *arguments: str) -> tuple[int, list[str]]:
    for name, text in FILES.items():
        (directory / name).parent.mkdir(exist_ok=True)
        (directory / name).write_text(text)
    environ = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
    environ |= {"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "TEST_ADVICE": "get a disk"}
    command = [sys.executable, "-m", "pytest", "-p", "xdist.plugin", "-q", "-rs", "--color=no", *arguments]
    done = subprocess.run(command, cwd=directory, env=environ, capture_output=True, text=True, check=False)
    return done.returncode, done.stdout.splitlines()


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize("workers", [0, 2])
def test_skips_fail_the_run_and_are_named_at_its_end(tmp_path: Path, workers: int) -> None:
    status, lines = run(tmp_path, "--fail-on-skip", f"--numprocesses={workers}")

    assert status == 1
    assert "does not allow these skips" in lines[-9]
    assert lines[-8:-1] == [
        "allowed_test.py.d/other_test.py::test_other_reason: no disk",
        "kinds_test.py::test_body: no tape drive",
        "kinds_test.py::test_fixture: in a fixture",
        "kinds_test.py::test_mark: by mark",
        "kinds_test.py::test_xfail: known to fail",
        "module_test.py: at collection",
        "get a disk",
    ]


@pytest.mark.slow
def test_an_allowed_skip_passes(tmp_path: Path) -> None:
    status, lines = run(tmp_path, "--fail-on-skip", "allowed_test.py")

    assert status == 0
    assert lines[-1].startswith("1 passed, 1 skipped")
    assert "get a disk" not in lines


@pytest.mark.slow
def test_without_the_option_skips_only_bring_advice(tmp_path: Path) -> None:
    status, lines = run(tmp_path)

    assert (status, lines[-2]) == (0, "get a disk")


def test_the_option_is_active_in_this_project(request: pytest.FixtureRequest) -> None:
    assert "Skips" in {type(plugin).__name__ for plugin in request.config.pluginmanager.get_plugins()}
