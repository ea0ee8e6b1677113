"""A plugin of pytest that divides the tests into a quick half and a slow half. Each test is in exactly one.

A test is slow if it has the mark ``slow``, or belongs to a tier with real servers or a simulator. The mark ``quick``
makes an exception, and ``quick(cases=2)`` keeps only the first two cases of a test in the quick half.

The mark ``program`` is for a short test that needs a program of ``scripts/programs.sh``. It is in the slow half, so that the
quick half installs nothing. The run of one feature includes it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence

import pytest

SLOW_TIERS = ("tests/sim/", "tests/cluster/", "tests/fault/", "tests/e2e/")


def add_options(parser: pytest.Parser) -> None:
    parser.addoption("--half", choices=("quick", "slow"), help="run only this half of the tests")
    parser.addoption("--programs", action="store_true", help="also run the tests with the mark `program`")
    parser.addoption("--whole", action="append", default=[], metavar="PATH", help="run both halves of this path")


def halves(items: Sequence[pytest.Item]) -> Iterator[str]:
    """Yield the half of each test. The cases of a test must be in the order of their collection."""
    seen = Counter[str]()
    for item in items:
        marks = [each for each in item.iter_markers() if each.name in ("quick", "slow", "program")]
        if not marks:
            yield "slow" if item.nodeid.startswith(SLOW_TIERS) else "quick"
        elif any(each.name != "quick" for each in marks):
            yield "slow"
        else:
            test = item.nodeid.partition("[")[0]
            seen[test] += 1
            yield "quick" if seen[test] <= marks[0].kwargs.get("cases", len(items)) else "slow"


def _only_needs_a_program(item: pytest.Item) -> bool:
    return bool(item.get_closest_marker("program")) and not item.get_closest_marker("slow")


class Halves:
    """Applies ``--half``, ``--whole`` and ``--programs``."""

    def __init__(self, config: pytest.Config) -> None:
        config.addinivalue_line("markers", "slow: takes more than 0.1 s of processor time")
        config.addinivalue_line("markers", "program: is short, but needs a program that scripts/programs.sh installs")
        config.addinivalue_line("markers", "quick(cases): runs by default; with cases, only that many of its cases do")

    @pytest.hookimpl(tryfirst=True)  # before -k, so that a selection moves no case into the other half
    def pytest_collection_modifyitems(self, config: pytest.Config, items: list[pytest.Item]) -> None:
        wanted, whole = config.getoption("--half"), tuple(config.getoption("--whole"))
        if wanted is None:
            return
        kept, others, with_programs = [], [], config.getoption("--programs")
        for item, half in zip(items, halves(items), strict=True):
            is_added = item.nodeid.startswith(whole) or (with_programs and _only_needs_a_program(item))
            (kept if half == wanted or is_added else others).append(item)
        config.hook.pytest_deselected(items=others)
        items[:] = kept
