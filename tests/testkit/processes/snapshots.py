"""Saves the snapshots of real clusters, and starts servers from a snapshot of Consul."""

from __future__ import annotations

from typing import Any

from tests.testkit.processes.cluster import MANAGEMENT, Cluster, Node

SECRET = "MDEyMzQ1Njc4OWFiY2RlZjAxMjM0NTY3ODlhYmNkZWY="
OTHER_SECRET = "YWJjZGVmZ2hpamtsbW5vcHFyc3R1dnd4eXowMTIzNDU="
INITIAL = "0b0e7f0e-5f0a-4c57-9d3e-6a1d2c3b4a59"


def saved(node: Node) -> bytes:
    reply = node.get("/v1/snapshot")
    assert reply.status == 200, reply.text
    return reply.body


def roots(node: Node) -> list[dict[str, Any]]:
    found: list[dict[str, Any]] = node.get("/v1/connect/ca/roots?consistent").json()["Roots"]
    return found


def successor(directory, consul, default_policy="deny", names=("n1",), **options):
    file = directory / "consul.snap"
    file.write_bytes(consul.get("/v1/snapshot", token=MANAGEMENT).body)
    acl = {"enabled": True, "default_policy": default_policy, "tokens": {"initial_management": INITIAL}}
    cluster = Cluster(directory / "new", names, settings={"acl": acl}, **options)
    for node in cluster:
        node.extra = (f"-restore={file}",)
    return cluster
