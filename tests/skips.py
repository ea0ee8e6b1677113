"""A plugin of pytest that keeps tests from being skipped unnoticed. CI runs with its option ``--fail-on-skip``."""

from __future__ import annotations

import os
from collections.abc import Generator, Sequence
from dataclasses import dataclass

import pytest


@dataclass(frozen=True, slots=True)
class Allowed:
    """A skip that does not fail a run."""

    test: str  # start of the ID of the test
    reason: str  # start of the reason that the test gives
    because: str  # why no CI machine can provide it


# Only for what a CI machine cannot provide. A missing program belongs in scripts/programs.sh.
# A test that needs a user other than root changes its user.
ALLOWED: tuple[Allowed, ...] = ()


def add_option(parser: pytest.Parser) -> None:
    parser.addoption("--fail-on-skip", action="store_true", help="fail after a skip that tests/skips.py does not allow")


class Skips:
    """Collects the skips of a run. With xdist, the controller gets the reports of all workers."""

    def __init__(self, config: pytest.Config, allowed: Sequence[Allowed] = ALLOWED) -> None:
        self._is_strict = config.getoption("--fail-on-skip")
        self._allowed = allowed
        self._unexpected: dict[str, str] = {}  # reasons by test

    def pytest_runtest_logreport(self, report: pytest.TestReport | pytest.CollectReport) -> None:
        if not report.skipped:
            return
        # An expected failure is as silent as a skip.
        reason = report.wasxfail if hasattr(report, "wasxfail") else report.longrepr[2].removeprefix("Skipped: ")
        if not any(report.nodeid.startswith(each.test) and reason.startswith(each.reason) for each in self._allowed):
            self._unexpected[report.nodeid] = reason

    pytest_collectreport = pytest_runtest_logreport

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        if self._is_strict and self._unexpected and session.exitstatus == pytest.ExitCode.OK:
            session.exitstatus = pytest.ExitCode.TESTS_FAILED

    @pytest.hookimpl(wrapper=True, tryfirst=True)
    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> Generator[None]:
        """Write below pytest's own list of skips, where people look."""
        yield
        if self._is_strict and self._unexpected:
            terminalreporter.write_sep("=", "the run fails: tests/skips.py does not allow these skips", red=True)
            for test, reason in sorted(self._unexpected.items()):
                terminalreporter.write_line(f"{test}: {reason}")
        if self._unexpected and (advice := os.environ.get("TEST_ADVICE")):  # from scripts/test
            terminalreporter.write_line(advice, yellow=True)
