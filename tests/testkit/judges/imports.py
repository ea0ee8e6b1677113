"""Reads the imports of a source file."""

from __future__ import annotations

import ast
from collections.abc import Iterator, Sequence
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
PACKAGE = ROOT / "caserver"


def within(name: str, package: str) -> bool:
    return name == package or name.startswith(package + ".")


def imports(nodes: Sequence[ast.AST]) -> Iterator[str]:
    """Yield the dotted names that a file imports, also inside functions; ``from a import b`` counts as ``a.b`` and ``a``."""
    for node in nodes:
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            assert node.level == 0, "relative imports hide where a name lives"
            assert node.module is not None
            for alias in node.names:
                yield f"{node.module}.{alias.name}"


def dotted(node: ast.expr) -> str:
    """Return an attribute chain as text, such as ``datetime.datetime.now``, or an empty text."""
    if isinstance(node, ast.Name):
        return node.id
    if isinstance(node, ast.Attribute):
        before = dotted(node.value)
        return f"{before}.{node.attr}" if before else ""
    return ""
