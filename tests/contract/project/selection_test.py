"""The two halves of the tests, and the slow tests that ``scripts/test changed`` adds."""

from __future__ import annotations

import subprocess
import sys
from fnmatch import fnmatch

import pytest

from tests import changed, halves
from tests.changed import ROOT

SAMPLE = """
import pytest
def test_plain(): pass
@pytest.mark.slow
def test_slow(): pass
@pytest.mark.program
def test_program(): pass
@pytest.mark.quick(cases=2)
@pytest.mark.parametrize("case", [pytest.param(0, marks=pytest.mark.slow), 1, 2, 3])
def test_cases(case): pass
"""
PLUGIN = """
from tests import halves
pytest_addoption = lambda parser: halves.add_options(parser)
def pytest_configure(config): config.pluginmanager.register(halves.Halves(config))
"""
QUICK = {"unit:plain", "unit:cases[1]", "unit:cases[2]", "e2e:cases[1]", "e2e:cases[2]"}
SLOW = {f"{tier}:{name}" for tier in ("unit", "e2e") for name in ("slow", "program", "cases[0]", "cases[3]")} | {
    "e2e:plain"
}


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize(
    ("options", "expected"),
    [
        (["--half=quick"], QUICK),
        (["--half=slow"], SLOW),
        (["--half=quick", "--programs"], QUICK | {"unit:program", "e2e:program"}),
        (["--half=quick", "--whole=tests/e2e/"], QUICK | {each for each in SLOW if each.startswith("e2e")}),
        (["--half=quick", "-k", "3"], set()),
    ],
)
def test_each_test_is_in_one_half(tmp_path, options, expected):
    (tmp_path / "plugin.py").write_text(PLUGIN)
    for tier in ("unit", "e2e"):
        (tmp_path / "tests" / tier).mkdir(parents=True)
        (tmp_path / "tests" / tier / f"{tier}_test.py").write_text(SAMPLE)
    command = [sys.executable, "-P", "-m", "pytest", "-p", "plugin", "--co", "-q", "--import-mode=importlib", *options]
    environ = {"PYTHONPATH": f"{ROOT}:{tmp_path}", "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}

    printed = subprocess.run(command, cwd=tmp_path, env=environ, capture_output=True, text=True, check=False).stdout

    assert "deselected" in printed
    assert {
        f"{line.split('/')[1]}:{line.partition('::test_')[2]}" for line in printed.split() if "::" in line
    } == expected


def test_ci_runs_each_half_once():
    runs = [
        line.split(" -")[0] for line in (ROOT / ".ci/run").read_text().splitlines() if line.startswith("scripts/test")
    ]

    assert runs == ["scripts/test", "scripts/test slow"]


def test_scripts_test_knows_every_tier():
    tiers = {path.relative_to(ROOT).parts[1] for path in (ROOT / "tests").rglob("*_test.py")}
    listed = (ROOT / "scripts/test").read_text().partition("paths=(tests/{")[2].partition("}")[0]

    assert set(listed.split(",")) == tiers


def files(*folders):
    found = (path for folder in folders for path in (ROOT / folder).rglob("*"))
    return [str(each.relative_to(ROOT)) for each in found if each.is_file() and each.suffix != ".pyc"]


@pytest.mark.slow
def test_every_source_file_has_slow_tests():
    sources = [each for each in files("caserver", "deploy", "scripts") if "/shipped/" not in each]

    assert [each for each in sources if not changed.matching(changed.TESTS, each)] == ["caserver/py.typed"]


def test_every_file_of_the_slow_tiers_runs_for_some_change():
    selected = tuple(changed.slow_tests(files("caserver", "deploy", "scripts")))
    slow = [each for each in files(*halves.SLOW_TIERS) if each.endswith("_test.py")]

    assert [each for each in slow if not each.startswith(selected)] == []


@pytest.mark.slow
def test_no_row_is_stale():
    present = [*files("caserver", "configs", "deploy", "scripts", "tests"), *(each.name for each in ROOT.iterdir())]
    sources = [pattern for row in (*changed.TESTS, *changed.TRIALS) for pattern in row.split()]
    tests = {pattern for row in changed.TESTS.values() for pattern in row.split()}

    assert [pattern for pattern in sources if not any(fnmatch(each, pattern) for each in present)] == []
    assert [pattern for pattern in tests if not any((ROOT / "tests").glob(pattern))] == []


@pytest.mark.quick(cases=3)
@pytest.mark.parametrize(
    ("file", "needed", "spared"),
    [
        ("caserver/server/raft/engine.py", "tests/sim/simulator_test.py", "tests/e2e/page_test.py"),
        ("caserver/host/signer/watch.py", "tests/sim/mesh/pods/", "tests/sim/simulator_test.py"),
        ("caserver/pki/paths.py", "tests/contract/pki/verifiers_test.py", "tests/cluster/acl_test.py"),
        ("caserver/cli/setup/install.py", "tests/contract/cli/", "tests/sim/simulator_test.py"),
        ("caserver/cli/released/revoke.py", "tests/features/revocation/", "tests/sim/simulator_test.py"),
        ("caserver/common/former_sentences/notes.py", "tests/cluster/upgrade_test.py", "tests/e2e/page_test.py"),
        ("caserver/server/api/documents/acl.py", "tests/contract/project/answer_types_test.py", "tests/unit/cli/"),
        ("tests/conftest.py", "tests/e2e/", "tests/levels/"),
        ("tests/e2e/page_test.py", "tests/e2e/page_test.py", "tests/e2e/story_test.py"),
        ("tests/testkit/trials/drill_site.py", "tests/fault/drill_test.py", "tests/e2e/page_test.py"),
    ],
)
def test_a_change_selects_its_slow_tests(file, needed, spared):
    selected = changed.slow_tests([file])

    assert (needed in selected, spared in selected) == (True, False)


@pytest.mark.slow
def test_a_deleted_test_selects_nothing():
    assert changed.slow_tests(["tests/e2e/gone_test.py", ".gitignore"]) == []


@pytest.mark.slow
def test_committed_edited_moved_and_new_files_are_changed(tmp_path):
    def git(*words):
        subprocess.run(["git", "-c", "user.name=a", "-c", "user.email=a@example.com", *words], cwd=tmp_path, check=True)

    git("init", "-q", "-b", "main")
    for name in ("same", "committed", "edited", "moved"):
        (tmp_path / name).write_text(name)
    git("add", ".")
    git("commit", "-qm", "first")
    git("switch", "-qc", "work")
    (tmp_path / "committed").write_text("")
    git("mv", "moved", "moved here")
    git("commit", "-qam", "second")
    (tmp_path / "edited").write_text("")
    (tmp_path / "new").write_text("")

    assert changed.changed_files(tmp_path) == {"committed", "edited", "moved", "moved here", "new"}
