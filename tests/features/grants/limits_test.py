"""A service has enough names for Kubernetes, and its leaves still fit where they must."""

from __future__ import annotations

from typing import Any

import pytest

from caserver.common.key_types import MLDSA_KEYS
from caserver.pki.granted_names import NAMES_LENGTH_MAX, SERVICE_NAMES_MAX
from caserver.pki.sizes import der_bytes
from tests.features.post_quantum.rig import able_fleet, to_mldsa
from tests.testkit.api.acl_world import put
from tests.testkit.api.granting import (
    CA,
    backup,
    cached,
    content,
    grant,
    host,
    invite,
    kubernetes_names,
    names,
    refusal,
    restore,
)
from tests.testkit.api.revoking import read
from tests.testkit.cli import at_leader
from tests.testkit.rigs.nodes import split_chain

world = at_leader.world
run = at_leader.run

JAVA_HANDSHAKE_MAX = 32 << 10  # bytes of a message


def long_names(count: int, length: int) -> list[str]:
    """Return ``count`` names that have ``length`` characters together."""
    lengths = [length // count + (number < length % count) for number in range(count)]
    return [f"n{number:02}{('x' * 49 + '.') * 5}"[: own - 1] + "z" for number, own in enumerate(lengths)]


async def test_a_service_gets_the_names_of_three_kubernetes_services_and_their_pods(world: Any, run: Any) -> None:
    wanted = kubernetes_names()

    await run(f"services set db -dns={','.join(wanted)}")
    await restore(world, await backup(world))

    assert len(wanted) == SERVICE_NAMES_MAX
    assert await names(world) == content(await cached(world))[0] == set(wanted)


async def test_addresses_that_stay_count_as_names(world: Any) -> None:
    read(await grant(world, IPAddresses=["192.0.2.1"]))

    text = await refusal(world, grant(world, DNSNames=kubernetes_names()))

    assert "one name too many for db; give at most 32, with addresses" in text


async def test_a_host_adds_eight_names_to_those_of_its_service(world: Any) -> None:
    own = [f"n{number}.example.org" for number in range(9)]
    read(await grant(world, DNSNames=kubernetes_names()))

    assert "one name too many for db; give at most 8" in await refusal(world, invite(world, "db", DNSNames=own))
    _, token = await host(world, "db", DNSNames=own[:8])
    assert await names(world, token=token) == {*kubernetes_names(), *own[:8]}


async def test_many_names_may_be_as_long_together_as_eight_of_the_longest(world: Any) -> None:
    read(await grant(world, DNSNames=long_names(8, 8 * 253)))
    read(await grant(world, DNSNames=long_names(32, 8 * 253)))

    text = await refusal(world, grant(world, DNSNames=long_names(9, 8 * 253 + 1)))

    assert "the names and addresses of db have 2025 characters together; give at most 2024" in text


@pytest.mark.slow
async def test_java_accepts_the_longest_chain_with_all_names_of_a_service() -> None:
    async with able_fleet() as fleet:
        await to_mldsa(fleet, PrivateKeyBits=87, LeafKeyType="mldsa-87")
        holder = await fleet.host("web-1")
        wanted = long_names(SERVICE_NAMES_MAX, NAMES_LENGTH_MAX)
        read(await grant(fleet.world, "web", DNSNames=wanted))
        for _ in range(4):
            read(await put(fleet.world, f"{CA}/rotate"))
        read(await holder.renew(MLDSA_KEYS[87].generate()))

    chain = split_chain(holder.chain)
    sizes = [der_bytes(pem) for pem in chain]
    assert len(sizes) == 4
    assert sizes[0] > sizes[1] + NAMES_LENGTH_MAX
    assert sum(sizes) + 8 + 5 * len(sizes) < JAVA_HANDSHAKE_MAX, sizes
