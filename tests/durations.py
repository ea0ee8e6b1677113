"""A plugin of pytest that prints the elapsed time and the processor time of the slowest files.

The processor time includes the servers and programs that a file has started, unless they have detached themselves.
"""

from __future__ import annotations

import contextlib
import os
from collections import Counter
from collections.abc import Generator
from pathlib import Path

import pytest

_PROCESSOR = "processor seconds"  # a property of the last report of each file


def add_option(parser: pytest.Parser) -> None:
    parser.addoption("--slowest-files", type=int, default=0, metavar="N", help="print the times of the N slowest files")


def processor_seconds(pid: int) -> float:
    """Return the processor time of a process and all its descendants, running or ended."""
    seconds = 0.0
    with contextlib.suppress(OSError):  # it has ended meanwhile
        fields = Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].split()
        seconds += sum(map(int, fields[11:15])) / os.sysconf("SC_CLK_TCK")  # utime, stime, cutime, cstime
        for children in Path(f"/proc/{pid}/task").glob("*/children"):
            seconds += sum(processor_seconds(int(child)) for child in children.read_text().split())
    return seconds


def _file_of(test: str) -> str:
    return test.partition("::")[0]


class Durations:
    """Measures in each worker, and adds up where the reports arrive."""

    def __init__(self, config: pytest.Config) -> None:
        self._shown = config.getoption("--slowest-files")
        self._counted = 0.0
        self._elapsed, self._processor = Counter[str](), Counter[str]()

    def pytest_collection_finish(self) -> None:
        self._counted = processor_seconds(os.getpid())

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_teardown(self, item: pytest.Item, nextitem: pytest.Item | None) -> Generator[None]:
        try:
            return (yield)
        finally:
            if self._shown and (nextitem is None or nextitem.path != item.path):
                before, self._counted = self._counted, processor_seconds(os.getpid())
                item.user_properties.append((_PROCESSOR, max(0.0, self._counted - before)))

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._elapsed[_file_of(report.nodeid)] += report.duration
        self._processor[_file_of(report.nodeid)] += dict(report.user_properties).get(_PROCESSOR, 0)

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter) -> None:
        if not self._shown or not self._elapsed:
            return
        rows = [(elapsed, self._processor[file], file) for file, elapsed in self._elapsed.most_common(self._shown)]
        rows.append((self._elapsed.total(), self._processor.total(), f"all {len(self._elapsed)} files"))
        terminalreporter.write_sep("=", "slowest files")
        terminalreporter.write_line("elapsed  processor")
        for elapsed, processor, file in rows:
            terminalreporter.write_line(f"{elapsed:5.0f} s  {processor:7.0f} s  {file}")
