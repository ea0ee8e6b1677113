"""A flood of refused requests makes few reports, with correct counts."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import structlog
from msgspec.structs import replace

from caserver.server.acl.refusals import INTERVAL, KINDS_MAX, Refusal, Refusals, log_refusal
from tests.testkit.doubles.fakes import ManualClock, settle

ONE = Refusal("a1", "n1 10.0.0.1:5000", "SignLeaves", "service:write on web", "Permission denied", "service:write")


class Rig:
    def __init__(self) -> None:
        self.clock = ManualClock()
        self.reports: list[tuple[Refusal, int]] = []
        self.refusals = Refusals(self.clock, lambda refusal, count: self.reports.append((refusal, count)))

    def take(self) -> list[tuple[Refusal, int]]:
        """The reports since the last call."""
        taken, self.reports = self.reports, []
        return taken


@asynccontextmanager
async def counting() -> AsyncIterator[Rig]:
    rig = Rig()
    run = asyncio.ensure_future(rig.refusals.run())
    await settle()
    yield rig
    run.cancel()
    await asyncio.gather(run, return_exceptions=True)


async def test_the_first_refusal_is_reported_at_once_and_the_others_as_a_number() -> None:
    async with counting() as rig:
        latest = replace(ONE, needs="service:write on db", address="n1 10.0.0.1:5001")
        for refusal in (ONE, ONE, latest):
            rig.refusals.record(refusal)
        assert rig.take() == [(ONE, 1)]

        await rig.clock.advance(INTERVAL)
        assert rig.take() == [(latest, 2)]

        rig.refusals.record(ONE)
        assert rig.take() == []
        await rig.clock.advance(INTERVAL)
        assert rig.take() == [(ONE, 1)]


async def test_an_ipv6_network_counts_as_one_address() -> None:
    async with counting() as rig:
        for host in range(3):
            rig.refusals.record(replace(ONE, address=f"n1 2001:db8::{host}:5000"))

        assert len(rig.take()) == 1


async def test_after_a_quiet_minute_the_next_refusal_is_reported_at_once() -> None:
    async with counting() as rig:
        rig.refusals.record(ONE)
        await rig.clock.advance(INTERVAL)
        rig.refusals.record(ONE)

        assert rig.take() == [(ONE, 1), (ONE, 1)]


async def test_callers_permissions_and_reasons_are_counted_separately() -> None:
    async with counting() as rig:
        others = [
            replace(ONE, accessor="a2"),
            replace(ONE, address="n1 10.0.0.2:5000"),
            replace(ONE, address="n2 ::1:5000"),
            replace(ONE, address="n1 user 1000"),
            replace(ONE, needs="acl:write", permission="acl:write"),
            replace(ONE, reason="ACL not found"),
        ]
        for refusal in (ONE, *others):
            rig.refusals.record(refusal)

        assert rig.take() == [(each, 1) for each in (ONE, *others)]


async def test_a_flood_of_refusals_makes_few_reports_with_correct_counts() -> None:
    async with counting() as rig:
        for number in range(10_000):
            address = f"n1 10.0.{number % 50}.{number // 50}:{number}"
            rig.refusals.record(replace(ONE, address=address, needs=f"service:write on s{number}"))
        await rig.clock.advance(INTERVAL)
        reports = rig.take()

        assert len(reports) <= 2 * (KINDS_MAX + 1)
        assert sum(count for _, count in reports) == 10_000
        assert "counted together" in reports[-1][0].reason


async def test_a_long_name_is_truncated() -> None:
    async with counting() as rig:
        rig.refusals.record(replace(ONE, needs="service:write on " + "x" * 500_000))

        ((refusal, _),) = rig.take()
        assert len(refusal.needs) < 300


async def test_the_last_counts_are_reported_at_the_stop() -> None:
    async with counting() as rig:
        rig.refusals.record(ONE)
        rig.refusals.record(ONE)

    assert rig.take() == [(ONE, 1), (ONE, 1)]


def test_a_log_line_for_several_refusals_has_their_count() -> None:
    with structlog.testing.capture_logs() as lines:
        log_refusal(ONE, 1)
        log_refusal(ONE, 7)

    assert [line.get("count") for line in lines] == [None, 7]
    assert {line["event"] for line in lines} == {"access denied"}


def test_other_clients_users_and_permissions_are_reported_apart() -> None:
    rig = Rig()
    addresses = "n1 10.0.0.2:5000", "n1 2001:db8:1::1:5000", "n1 2001:db8:2::1:5000", "n1 uid=1", "n1 uid=2"
    others = [
        ONE,
        replace(ONE, needs="node:read on web", permission="node:read"),
        *(replace(ONE, address=each) for each in addresses),
    ]

    for refusal in (*others, replace(ONE, needs="service:write on a on b")):
        rig.refusals.record(refusal)

    assert rig.take() == [(each, 1) for each in others]
