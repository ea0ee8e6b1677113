"""A plugin of pytest that records the result of each test, and the probes that were passed while it ran.

Each worker has its own marks. A process that does not inherit the environment touches the shared marks, which count for all
tests that run at that time. That costs time, but hides no mutant.
"""

from __future__ import annotations

import json
import os
import shutil
from pathlib import Path
from typing import NamedTuple

import pytest

FOLDER = "MUTANTS_FOLDER"  # the variable that names the folder with the following entries
MARKS = "marks"  # a file for each probe
RESULTS = "results"  # a line of JSON for each result
CHOSEN = "chosen"  # if it exists, only these tests run: in this order, and each with its limit in seconds
OWN_MARKS = "MUTANTS_MARKS"  # the variable that names a worker's copy of the marks


class Result(NamedTuple):
    """A test, or the import of a test file."""

    test: str
    has_failed: bool
    seconds: float
    marks: list[str]


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Keep the chosen tests."""
    chosen = Path(os.environ[FOLDER], CHOSEN)
    if chosen.exists():
        limits = json.loads(chosen.read_text())
        collected = {item.nodeid: item for item in items}
        items[:] = [collected[test] for test in limits if test in collected]
        for item in items:
            item.add_marker(pytest.mark.timeout(limits[item.nodeid]), append=False)


def pytest_configure(config: pytest.Config) -> None:
    """Record in each process that runs tests."""
    if not config.getoption("numprocesses"):
        config.pluginmanager.register(_Recorder(Path(os.environ[FOLDER])))


class _Recorder:
    def __init__(self, folder: Path) -> None:
        own = folder / f"{MARKS}-{os.getpid()}"
        shutil.copytree(folder / MARKS, own, dirs_exist_ok=True)
        os.environ[OWN_MARKS] = str(own)
        self._times = {mark: mark.stat().st_mtime_ns for marks in (folder / MARKS, own) for mark in marks.iterdir()}
        self._results = folder / RESULTS
        self._phases: list[pytest.TestReport] = []

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._phases.append(report)

    def pytest_runtest_logfinish(self, nodeid: str) -> None:
        """Use the files only now, because a fixture may have changed the user."""
        seconds = sum(phase.duration for phase in self._phases)
        self._record(nodeid, seconds, has_failed=any(phase.failed for phase in self._phases))
        self._phases.clear()

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        if report.nodeid.endswith(".py"):
            self._record(report.nodeid, 0.0, has_failed=report.failed)

    def _record(self, test: str, seconds: float, *, has_failed: bool) -> None:
        before = self._times
        self._times = {mark: mark.stat().st_mtime_ns for mark in before}
        touched = [mark.name for mark in before if self._times[mark] != before[mark]]
        with self._results.open("a") as results:
            results.write(json.dumps(Result(test, has_failed, seconds, touched)) + "\n")
