"""A plugin of pytest that divides the tests into a quick half and a slow half. Each test is in exactly one.

A test is slow if it has the mark ``slow``, or belongs to a tier with real servers or a simulator. The mark ``quick``
makes an exception, and ``quick(cases=2)`` keeps only the first two cases of a test in the quick half.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence

import pytest

SLOW_TIERS = ("tests/sim/", "tests/cluster/", "tests/fault/", "tests/e2e/")


def add_options(parser: pytest.Parser) -> None:
    parser.addoption("--half", choices=("quick", "slow"), help="run only this half of the tests")
    parser.addoption("--whole", action="append", default=[], metavar="PATH", help="run both halves of this path")


def halves(items: Sequence[pytest.Item]) -> Iterator[str]:
    """Yield the half of each test. The cases of a test must be in the order of their collection."""
    seen = Counter[str]()
    for item in items:
        marks = [each for each in item.iter_markers() if each.name in ("quick", "slow")]
        if not marks:
            yield "slow" if item.nodeid.startswith(SLOW_TIERS) else "quick"
        elif any(each.name == "slow" for each in marks):
            yield "slow"
        else:
            test = item.nodeid.partition("[")[0]
            seen[test] += 1
            yield "quick" if seen[test] <= marks[0].kwargs.get("cases", len(items)) else "slow"


class Halves:
    """Applies ``--half`` and ``--whole``."""

    def __init__(self, config: pytest.Config) -> None:
        config.addinivalue_line("markers", "slow: takes seconds, or needs a program that scripts/programs.sh installs")
        config.addinivalue_line("markers", "quick(cases): runs by default; with cases, only that many of its cases do")

    @pytest.hookimpl(tryfirst=True)  # before -k, so that a selection moves no case into the other half
    def pytest_collection_modifyitems(self, config: pytest.Config, items: list[pytest.Item]) -> None:
        wanted, whole = config.getoption("--half"), tuple(config.getoption("--whole"))
        if wanted is None:
            return
        kept, others = [], []
        for item, half in zip(items, halves(items), strict=True):
            (kept if half == wanted or item.nodeid.startswith(whole) else others).append(item)
        config.hook.pytest_deselected(items=others)
        items[:] = kept
