"""Compares the members and types of an answer with those of a recording of Consul."""

from __future__ import annotations

from typing import Any

CONFIGURATION = "/v1/connect/ca/configuration"
# Parts of /v1/agent/self without the values that only Consul has: gossip, DNS, checks and runtime.
CONSUL_ONLY = ("$.DebugConfig", "$.Member.Tags", "$.Stats")


def assert_same_shape(expected: Any, found: Any, where: str = "$") -> None:
    """Assert the same names in the same order, with values of the same types."""
    if expected is None or found is None:
        assert found is None or where.endswith(".IntermediateCerts"), where
        return
    assert _json_type(found) is _json_type(expected), where
    if isinstance(expected, dict):
        names = [name for name in expected if name in found or not where.startswith(CONSUL_ONLY)]
        assert list(found) == names, where
        for key in names:
            assert_same_shape(expected[key], found[key], f"{where}.{key}")
    elif isinstance(expected, list) and expected and found:
        assert_same_shape(expected[0], found[0], f"{where}[0]")


def _json_type(value: Any) -> type:
    return float if type(value) is int else type(value)
