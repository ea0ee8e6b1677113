from __future__ import annotations

import asyncio
from contextlib import suppress

from caserver.common.awaiting import within
from caserver.server.api.http.pace import BURST, FOLLOW_UPS, Pace
from tests.testkit.doubles.fakes import ManualClock, settle


def begun(pace: Pace, order: list[str], *addresses: str) -> list[asyncio.Task[None]]:
    async def ask(address: str) -> None:
        await pace.turn(address)
        order.append(address)

    return [asyncio.ensure_future(ask(address)) for address in addresses]


async def test_a_burst_starts_at_once() -> None:
    pace, order = Pace(ManualClock(), rate=10.0), list[str]()
    await asyncio.gather(*begun(pace, order, *["a"] * BURST))

    assert order == ["a"] * BURST
    assert pace.waiting == 0


async def test_further_requests_start_at_the_rate_and_in_turn_by_address() -> None:
    clock, order = ManualClock(), list[str]()
    pace = Pace(clock, rate=10.0)
    tasks = begun(pace, order, *["a"] * (BURST + 5), "b", "b", "c")
    await settle()
    assert order == ["a"] * BURST
    assert pace.waiting == 8

    await clock.advance(0.45)
    assert order[BURST:] == ["a", "b", "c", "a"]
    await clock.advance(0.45)
    await asyncio.gather(*tasks)

    assert order[BURST:] == ["a", "b", "c", "a", "b", "a", "a", "a"]
    assert pace.waiting == 0


async def test_a_disconnected_client_does_not_use_a_turn() -> None:
    clock, order = ManualClock(), list[str]()
    pace = Pace(clock, rate=10.0)
    await asyncio.gather(*begun(pace, order, *["a"] * BURST))
    first, second = begun(pace, order, "gone", "b")
    await settle()
    first.cancel()
    await clock.advance(0.15)
    await second

    assert order[BURST:] == ["b"]
    assert pace.waiting == 0


async def test_one_more_burst_starts_after_a_pause() -> None:
    clock, order = ManualClock(), list[str]()
    pace = Pace(clock, rate=10.0)
    await asyncio.gather(*begun(pace, order, *["a"] * BURST))
    await clock.advance(3600.0)
    tasks = begun(pace, order, *["a"] * (BURST + 1))
    await settle()

    assert len(order) == 2 * BURST
    pace.close()
    assert [task.cancelled() for task in (await asyncio.wait(tasks))[0]].count(True) == 1


async def test_rate_zero_means_no_limit() -> None:
    pace, order = Pace(ManualClock(), rate=0.0), list[str]()
    await asyncio.gather(*begun(pace, order, *["a"] * 500))

    assert len(order) == 500


async def test_a_changed_rate_applies_to_later_requests() -> None:
    clock, order = ManualClock(), list[str]()
    pace = Pace(clock, rate=0.001)
    tasks = begun(pace, order, *["a"] * (BURST + 3))
    await settle()
    pace.renew(0.0)
    await asyncio.gather(*begun(pace, order, "b"))
    assert order[-1] == "b"
    await clock.advance(1000.0)
    await asyncio.gather(*tasks)


async def test_hosts_get_through_a_queue_that_is_longer_than_their_timeout() -> None:
    clock, joined = ManualClock(), list[int]()
    pace = Pace(clock, rate=2.0)

    async def join(number: int) -> None:
        await clock.sleep(number * 0.3)
        while number not in joined:
            with suppress(TimeoutError):
                for _ in range(5):
                    await within(clock, 30.0, pace.turn(f"host-{number}"))
                joined.append(number)

    tasks = [asyncio.ensure_future(join(number)) for number in range(100)]
    await clock.advance(300.0)  # the rate allows 120 joins
    for each in tasks:
        each.cancel()
    pace.close()

    assert len(joined) >= 90


async def test_an_address_earns_only_a_few_requests_by_a_long_wait() -> None:
    clock, order = ManualClock(), list[str]()
    pace = Pace(clock, rate=10.0)

    async def flood() -> None:
        while True:
            await begun(pace, order, "flood")[0]

    begun(pace, order, *map(str, range(BURST + 210)))
    await settle()
    flooding = asyncio.ensure_future(flood())
    await settle()
    begun(pace, order, *map(str, range(1000, 1100)))
    await clock.advance(31.0)
    flooding.cancel()
    pace.close()

    assert order.count("flood") == 1 + FOLLOW_UPS


async def test_a_flood_from_many_addresses_earns_nothing_while_everybody_gets_a_turn_in_time() -> None:
    clock = ManualClock()
    pace = Pace(clock, rate=10.0)

    async def flood(address: str) -> None:
        while True:
            await pace.turn(address)

    tasks = [asyncio.ensure_future(flood(str(number))) for number in range(150)]
    await clock.advance(40.0)
    new = asyncio.ensure_future(pace.turn("new"))
    await clock.advance(15.5)
    is_done = new.done()
    for each in tasks:
        each.cancel()
    pace.close()

    assert is_done
