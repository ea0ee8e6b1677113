"""The docstring of each folder of the package is its map: it names all that is there, and nothing that is gone."""

from __future__ import annotations

import ast
import re
from pathlib import Path

import pytest

from tests.testkit.judges.imports import PACKAGE

GENERATED = {PACKAGE / "common" / "answers"}
FOLDERS = sorted({path.parent for path in PACKAGE.glob("*/**/__init__.py")} - GENERATED)
NAME = r"``(\w+/?)``"
# An entry is a list of names that begins a sentence and ends with a colon, or the first cell in the row of a table.
ENTRY = re.compile(rf"[*.]\s+(?:{NAME},\s+)*{NAME}:|^{NAME}  ", re.MULTILINE)


def contents(folder: Path) -> set[str]:
    """Return the modules of a folder, and its subfolders with a slash. A subfolder with only bytecode is a leftover."""
    modules = {path.stem for path in folder.glob("*.py")}
    subfolders = {f"{path.parent.name}/" for path in folder.glob("*/*") if path.is_file()}
    return (modules | subfolders) - {"__init__", "__pycache__/"}


@pytest.mark.parametrize("folder", FOLDERS, ids=lambda folder: str(folder.relative_to(PACKAGE)))
def test_a_map_names_exactly_the_contents_of_its_folder(folder: Path) -> None:
    text = ast.get_docstring(ast.parse((folder / "__init__.py").read_text())) or ""
    entries = {name for entry in ENTRY.finditer(text) for name in re.findall(NAME, entry[0])}

    assert contents(folder) - set(re.findall(NAME, text)) == set(), "add these to the map in __init__.py"
    assert entries - contents(folder) == set(), "remove these from the map in __init__.py"
