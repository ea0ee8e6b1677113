"""The server refuses invalid requests with a 4xx and a reason. They change no state and use no lasting memory."""

from __future__ import annotations

import asyncio
import gc
import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace
from pathlib import Path

import pytest

from caserver.server.state.machine.codec import encode_state
from tests.contract.bad_input import addresses, configurations, csrs, roots, wire
from tests.contract.bad_input.case import CONFIGURATION, SIGN, Case, put
from tests.testkit.api.world import CLUSTER_ID, Response, World, closed, parsed, running
from tests.testkit.keys import key_pem

TRUST_DOMAIN = f"{CLUSTER_ID}.consul"
CASES = (
    *csrs.cases(TRUST_DOMAIN),
    *roots.cases(TRUST_DOMAIN),
    *configurations.cases(),
    *addresses.cases(),
    *wire.cases(),
)
GROUPS: dict[str, list[Case]] = {}
for each in CASES:
    GROUPS.setdefault(each.name.partition("-")[0], []).append(each)
CASES_MIN = 300
ROUNDS = 2
GROWTH_MAX = 16 << 20  # bytes of resident memory from the first round to the last


async def send(world: World, case: Case) -> Response:
    """Send one case and return its answer. No answer is a failure."""
    if case.raw is None:
        return await world.fetch(case.method, case.path, dict(case.headers), case.body)
    reader, writer = await asyncio.open_connection(*world.server.addresses[0])
    try:
        writer.write(case.raw)
        # Do not read to the end: the server may keep the connection open for the rest of a body that it ignores.
        async with asyncio.timeout(10):
            head = await reader.readuntil(b"\r\n\r\n")
            answered = parsed(head)
            body = await reader.readexactly(int(answered.headers["Content-Length"]))
    finally:
        await closed(writer)
    return replace(answered, body=body)


@asynccontextmanager
async def unlimited_server() -> AsyncIterator[World]:
    async with running(dev=False, cluster_id=CLUSTER_ID, config={"CSRMaxPerSecond": 0}) as world:
        yield world


def state_bytes(world: World) -> bytes:
    return b"".join(encode_state(world.log.state))


def resident_bytes() -> int:
    """Return the resident memory of this process in bytes."""
    return int(Path("/proc/self/statm").read_text().split()[1]) * 4096


def test_there_are_many_cases_with_unique_names() -> None:
    assert len({case.name for case in CASES}) == len(CASES) >= CASES_MIN


@pytest.mark.parametrize(
    "case",
    [
        put("csr", SIGN, csrs.valid_csr(TRUST_DOMAIN).pem()),
        put(
            "root",
            CONFIGURATION,
            {
                "Provider": "consul",
                "Config": {"RootCert": roots.valid_root(TRUST_DOMAIN).pem(), "PrivateKey": key_pem("ec-256")},
            },
        ),
    ],
    ids=lambda case: case.name,
)
async def test_the_request_without_a_defect_is_accepted(case: Case) -> None:
    async with unlimited_server() as world:
        answered = await send(world, case)

    assert answered.status == 200, answered.text


@pytest.mark.slow
@pytest.mark.parametrize("group", sorted(GROUPS))
async def test_an_invalid_request_is_refused_and_changes_nothing(group: str) -> None:
    async with unlimited_server() as world:
        before = state_bytes(world)
        for case in GROUPS[group]:
            answered = await send(world, case)
            message = f"{case.name}: {answered.status} {answered.text[:300]}"

            assert 400 <= answered.status < 500, message
            assert case.status_only or answered.text.strip(), message
            assert state_bytes(world) == before, message


@pytest.mark.slow
async def test_invalid_requests_use_no_lasting_memory() -> None:
    async with unlimited_server() as world:
        sizes = []
        for _ in range(ROUNDS):
            for case in CASES:
                await send(world, case)
            gc.collect()
            sizes.append(resident_bytes())

    assert sizes[-1] - sizes[0] < GROWTH_MAX, json.dumps(sizes)
