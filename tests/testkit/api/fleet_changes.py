"""Saves and restores the cluster of a fleet, and moves it below a company's root."""

from __future__ import annotations

from tests.testkit.api.acl_world import MASTER, get, put
from tests.testkit.api.backups import unchunked
from tests.testkit.api.revoking import read
from tests.testkit.builders.company import Company
from tests.testkit.doubles.fakes import settle

HEADERS = {"X-Consul-Token": MASTER}


async def save(fleet):
    return unchunked((await get(fleet.world, "/v1/snapshot")).body)


async def restore(fleet, backup):
    assert (await fleet.world.fetch("PUT", "/v1/snapshot", HEADERS, backup)).status == 200
    await settle()


async def go_below_a_company(fleet):
    """Return the ID of its root."""
    company = Company.root(fleet.world.clock.now())
    chain = company.sign(read(await put(fleet.world, "/v1/connect/ca/csr"))["CSR"]) + company.pem
    read(await fleet.world.fetch("PUT", "/v1/connect/ca/install-chain", HEADERS, chain.encode()))
    return fleet.state.active_root.id


def count(fleet, kind):
    return sum(isinstance(command, kind) for command, _ in fleet.world.leader_log.entries)
