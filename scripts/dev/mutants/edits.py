"""The small bugs that a source file can get, and the probes that show whether a test reaches them."""

from __future__ import annotations

import ast
from collections.abc import Container, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path

from scripts.dev.mutants.plugin import OWN_MARKS

Code = ast.expr | ast.stmt

_BOUNDARIES: Mapping[type[ast.cmpop], type[ast.cmpop]] = {
    ast.Lt: ast.LtE,
    ast.LtE: ast.Lt,
    ast.Gt: ast.GtE,
    ast.GtE: ast.Gt,
}


@dataclass(frozen=True, eq=False)
class Mutant:
    """One bug: ``after`` replaces ``before`` in ``file``."""

    file: str
    before: Code
    after: Code

    def __str__(self) -> str:
        return f"{self.file}:{self.before.lineno}: {ast.unparse(self.before)}  ->  {ast.unparse(self.after)}"


def mutants_of(file: str, source: str, lines: Container[int]) -> list[Mutant]:
    """Return all bugs that begin in ``lines``. Code outside of functions has none, because it runs before any test."""
    nodes = ast.walk(ast.parse(source))
    functions = (node for node in nodes if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef))
    within = dict.fromkeys(node for function in functions for node in ast.walk(function))
    return [Mutant(file, before, after) for node in within for before, after in _bugs(node) if before.lineno in lines]


def _bugs(node: ast.AST) -> Iterator[tuple[Code, Code]]:
    match node:
        case ast.If(test=condition) | ast.IfExp(test=condition) | ast.comprehension(ifs=[condition]):
            yield condition, ast.UnaryOp(ast.Not(), condition)
            yield condition, ast.Constant(value=True)
            yield condition, ast.Constant(value=False)
        case ast.BoolOp():
            for dropped in node.values:
                yield node, ast.BoolOp(node.op, [value for value in node.values if value is not dropped])
        case ast.Compare(ops=[operator]) if type(operator) in _BOUNDARIES:
            yield node, ast.Compare(node.left, [_BOUNDARIES[type(operator)]()], node.comparators)
        case ast.Expr(value=ast.Call() | ast.Await()) | ast.AugAssign() | ast.Raise():
            yield node, ast.Pass()


def with_bug(source: str, mutant: Mutant) -> str:
    """Return the source with one bug."""

    class Editor(ast.NodeTransformer):
        def visit(self, node: ast.AST) -> ast.AST:
            return mutant.after if _place(node) == _place(mutant.before) else self.generic_visit(node)

    return ast.unparse(Editor().visit(ast.parse(source)))


def with_probes(source: str, marks: Mapping[Mutant, Path]) -> str:
    """Return the source with a probe before the place of each mutant. Any process that passes it touches the mark."""

    class Editor(ast.NodeTransformer):
        def visit(self, node: ast.AST) -> ast.AST | list[ast.AST]:
            self.generic_visit(node)
            probes = [_probe(mark) for mutant, mark in marks.items() if _place(node) == _place(mutant.before)]
            if not probes:
                return node
            if isinstance(node, ast.expr):
                return ast.BoolOp(ast.Or(), [*probes, node])
            return [*map(ast.Expr, probes), node]

    return ast.unparse(Editor().generic_visit(ast.parse(source)))


def _probe(mark: Path) -> ast.expr:
    """Return an expression whose value is None. It has no quotes, which an f-string could refuse."""

    def text(value: str) -> str:
        return f"bytes({list(value.encode())}).decode()"

    os = f"__import__({text('os')})"
    path = f"{os}.getenv({text(OWN_MARKS)}, {text(str(mark.parent))}) + {text('/' + mark.name)}"
    now = f"__import__({text('time')}).time_ns()"
    return ast.parse(f"{os}.utime({path}, ns=(0, {now}))", mode="eval").body


def _place(node: ast.AST) -> object:
    if not isinstance(node, Code):
        return None
    return type(node), node.lineno, node.col_offset, node.end_lineno, node.end_col_offset
