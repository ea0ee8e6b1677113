"""An authority with the fake of an external provider."""

from __future__ import annotations

from typing import Any

from caserver.server.operations.ca import IssuedLeaf
from tests.testkit.doubles.external import FakeVault
from tests.testkit.doubles.fakes import FakeLog, ManualClock
from tests.testkit.rigs.nodes import Node, build_node, initial_configuration, operator_root, why_not

UNLIMITED = {"CSRMaxPerSecond": 0}
BUILTIN = {**operator_root("ec-256"), **UNLIMITED}
VAULT = {
    "Address": "https://vault:8200",
    "Token": "s.sesame",
    "RootPKIPath": "root-a",
    "IntermediatePKIPath": "team/inter-a",
    "Namespace": "mesh",
    "CSRMaxPerSecond": 0,
}


def vault(root: str = "root-a", intermediate: str = "inter-a", **more: object) -> dict[str, object]:
    return {
        "Address": "https://vault:8200",
        "Token": "s.token",
        "RootPKIPath": root,
        "IntermediatePKIPath": intermediate,
        **UNLIMITED,
        **more,
    }


VAULT_A, VAULT_B = vault(), vault("root-b", "inter-b")


async def put(node: Node, config: dict[str, object], **more: Any) -> Any:
    return await node.configure(config, provider="vault" if "Address" in config else "consul", **more)


def scene(**initial: object) -> tuple[Node, FakeVault]:
    """A server with a generated root, and an external provider."""
    clock = ManualClock()
    server = FakeVault(clock)
    return build_node(FakeLog(), clock=clock, server=server, initial=initial_configuration(**initial)), server


def accepted_by(leaf: IssuedLeaf, node: Node) -> dict[str, str | None]:
    return {root.id: why_not(leaf, root.pem, node.clock.now()) for root in node.state.roots}


async def assert_seamless(node: Node, before: list[IssuedLeaf]) -> None:
    (leaf,) = await node.sign("web")
    assert set(accepted_by(leaf, node).values()) == {None}
    for old in before:
        issuer = node.state.root(old.root_id)
        assert issuer is not None
        assert why_not(old, issuer.pem, node.clock.now()) is None
    before.append(leaf)
