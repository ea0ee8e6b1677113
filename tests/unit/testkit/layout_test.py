"""Shared helpers are in the test kit, so a test file can be changed or deleted without breaking another file."""

from __future__ import annotations

import ast
import re
from collections.abc import Iterable
from pathlib import Path

import pytest

from tests.testkit.judges.imports import ROOT, imports

TEST_FILE = re.compile(r"_test\b(?!\.py)")
OUTSIDE_THE_KIT = re.compile(r"\btests\.(?!testkit\b)\w")


def importers(paths: Iterable[Path], forbidden: re.Pattern[str]) -> list[Path]:
    """Return the files that import a forbidden name. Parsing is slow, so it skips files that mention no such name."""
    found = []
    for path in paths:
        source = path.read_text()
        if forbidden.search(source) and any(map(forbidden.search, imports(list(ast.walk(ast.parse(source)))))):
            found.append(path)
    return found


@pytest.mark.parametrize("folder", ["tests", "scripts"])
def test_no_file_imports_a_test_file(folder: str) -> None:
    assert not importers((ROOT / folder).rglob("*.py"), TEST_FILE), "move the shared helpers to tests/testkit/"


def test_the_kit_imports_no_other_folder_of_the_tests() -> None:
    assert not importers((ROOT / "tests/testkit").rglob("*.py"), OUTSIDE_THE_KIT)


@pytest.mark.parametrize(
    "source",
    [
        "from tests.unit.feed_test import until",
        "from tests.unit import feed_test as feeds",
        "def later(): import tests.unit.feed_test",
    ],
)
def test_an_import_of_a_test_file_is_found(tmp_path: Path, source: str) -> None:
    path = tmp_path / "importer.py"
    path.write_text(source)

    assert importers([path], TEST_FILE) == importers([path], OUTSIDE_THE_KIT) == [path]
