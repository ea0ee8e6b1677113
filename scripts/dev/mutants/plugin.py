"""A plugin of pytest that records the result of each test, and the probes that were passed while it ran.

Tests run in parallel, so a test may get the probes of another one. That costs time, but hides no mutant.
"""

from __future__ import annotations

import json
import os
from pathlib import Path

import pytest

FOLDER = "MUTANTS_FOLDER"  # the variable that names the folder with the following entries
MARKS = "marks"  # a file for each probe
RESULTS = "results"  # a line of JSON for each phase of a test
PASSING = "passing"  # if it exists, only the tests in this list run


def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    """Leave out the tests that have not passed without a bug."""
    listed = Path(os.environ[FOLDER], PASSING)
    if listed.exists():
        passing = set(json.loads(listed.read_text()))
        items[:] = [item for item in items if item.nodeid in passing]


def pytest_configure(config: pytest.Config) -> None:
    """Record only in the first process, which gets the reports of all workers."""
    if not hasattr(config, "workerinput"):
        config.pluginmanager.register(_Recorder(Path(os.environ[FOLDER])))


class _Recorder:
    def __init__(self, folder: Path) -> None:
        self._marks = list((folder / MARKS).iterdir())
        self._results = folder / RESULTS

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._record(report, [mark.name for mark in self._marks if mark.stat().st_mtime >= report.start])

    def pytest_collectreport(self, report: pytest.CollectReport) -> None:
        if report.failed:
            self._record(report, [])

    def _record(self, report: pytest.TestReport | pytest.CollectReport, marks: list[str]) -> None:
        with self._results.open("a") as results:
            results.write(json.dumps([report.nodeid, report.failed, marks]) + "\n")
