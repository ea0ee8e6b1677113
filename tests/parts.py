"""A plugin of pytest that divides the tests into quick tests, slow tests and stories. Each test is in exactly one part.

A test with the mark ``story`` is a story. Another test is slow if it has the mark ``slow``, or belongs to a tier with real
servers or a simulator. The mark ``quick`` makes an exception, and ``quick(cases=2)`` keeps only the first two cases quick.

The mark ``program`` is for a short test that needs a program of ``scripts/programs.sh``. It counts as slow, so that the
quick tests install nothing. The run of one feature includes it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Sequence

import pytest

PARTS = ("quick", "slow", "stories")
SLOW_TIERS = ("tests/sim/", "tests/cluster/", "tests/fault/", "tests/e2e/")
_MARKS = {
    "quick(cases)": "runs by default; with cases, only that many of its cases do",
    "slow": "takes more than 0.1 s of processor time",
    "program": "is short, but needs a program that scripts/programs.sh installs",
    "story": "is too long for each change, and runs daily",
}


def add_options(parser: pytest.Parser) -> None:
    parser.addoption("--part", choices=PARTS, help="run only this part of the tests")
    parser.addoption("--programs", action="store_true", help="also run the tests with the mark `program`")
    parser.addoption("--whole", action="append", default=[], metavar="PATH", help="run all parts of this path")


def _marks(item: pytest.Item) -> set[str]:
    found = {each.name for each in item.iter_markers()} & {"quick", "slow", "program", "story"}
    is_exception = {each.name for each in item.own_markers} & found == {"quick"}  # also in a file of stories
    return found - {"story"} if is_exception else found


def parts(items: Sequence[pytest.Item]) -> Iterator[str]:
    """Yield the part of each test. The cases of a test must be in the order of their collection."""
    seen = Counter[str]()
    for item in items:
        marks = _marks(item)
        if "story" in marks:
            yield "stories"
        elif marks == {"quick"}:
            test = item.nodeid.partition("[")[0]
            seen[test] += 1
            yield "quick" if seen[test] <= item.get_closest_marker("quick").kwargs.get("cases", len(items)) else "slow"
        else:
            yield "slow" if marks or item.nodeid.startswith(SLOW_TIERS) else "quick"


def _only_needs_a_program(item: pytest.Item) -> bool:
    return _marks(item) - {"quick"} == {"program"}


class Parts:
    """Applies ``--part``, ``--whole`` and ``--programs``."""

    def __init__(self, config: pytest.Config) -> None:
        for mark, meaning in _MARKS.items():
            config.addinivalue_line("markers", f"{mark}: {meaning}")

    @pytest.hookimpl(tryfirst=True)  # before -k, so that a selection moves no case into another part
    def pytest_collection_modifyitems(self, config: pytest.Config, items: list[pytest.Item]) -> None:
        wanted, whole = config.getoption("--part"), tuple(config.getoption("--whole"))
        if wanted is None:
            return
        kept, others, with_programs = [], [], config.getoption("--programs")
        for item, part in zip(items, parts(items), strict=True):
            is_added = item.nodeid.startswith(whole) or (with_programs and _only_needs_a_program(item))
            (kept if part == wanted or is_added else others).append(item)
        config.hook.pytest_deselected(items=others)
        items[:] = kept
