"""The OpenAPI document is complete."""

from __future__ import annotations

import ast
import json
from pathlib import Path
from typing import Any

import pytest

from caserver.server.api.routes.openapi import document
from caserver.server.api.routes.table import ROUTES
from caserver.server.api.status import STATUS

ROOT = Path(__file__).resolve().parents[5]


OPENAPI: Any = json.loads(json.dumps(document(ROUTES)))
OPERATIONS = [
    (f"{method.upper()} {path}", operation)
    for path, methods in OPENAPI["paths"].items()
    for method, operation in methods.items()
]


def parameters_read() -> set[str]:
    """Return the names of the query parameters that the source reads."""
    found = set()
    for path in (ROOT / "caserver" / "server" / "api").rglob("*.py"):
        for node in ast.walk(ast.parse(path.read_text())):
            match node:
                case ast.Call(
                    func=ast.Attribute(value=ast.Name("flags") | ast.Attribute(attr="flags"), attr="get" | "pop"),
                    args=[ast.Constant(str(name)), *_],
                ):
                    found.add(name)
                case ast.Call(func=ast.Attribute(attr="flag"), args=[ast.Constant(str(name))]):
                    found.add(name)
                case ast.Compare(left=ast.Constant(str(name)), ops=[ast.In()], comparators=[ast.Name("flags")]):
                    found.add(name)
    return found


def test_every_route_and_method_is_in_the_openapi_document() -> None:
    expected = {f"{route.method} {route.path}" for route in ROUTES}

    assert {name.partition("{")[0] for name, _ in OPERATIONS} == expected
    assert len(OPERATIONS) == len({operation["operationId"] for _, operation in OPERATIONS})


@pytest.mark.slow
def test_every_query_parameter_is_in_the_openapi_document() -> None:
    documented = {
        each["name"] for _, operation in OPERATIONS for each in operation["parameters"] if each["in"] == "query"
    }
    documented |= {
        each["name"] for each in OPENAPI["components"]["securitySchemes"].values() if each.get("in") == "query"
    }

    assert parameters_read() <= documented
    assert {
        "index",
        "wait",
        "stale",
        "consistent",
        "max_stale",
        "dc",
        "ns",
        "pretty",
        "token",
        "cas",
    } <= parameters_read()


@pytest.mark.parametrize(("name", "operation"), OPERATIONS, ids=[name for name, _ in OPERATIONS])
def test_an_operation_documents_every_status(name: str, operation: dict[str, Any]) -> None:
    assert {"200", *(str(int(each)) for each in STATUS.values())} <= set(operation["responses"]), name
    assert operation["summary"]
