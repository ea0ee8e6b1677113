from __future__ import annotations

import asyncio

import pytest

from caserver.common.awaiting import first, shielded, within
from tests.testkit.doubles.fakes import ManualClock, settle


async def never() -> None:
    await asyncio.Event().wait()


async def fails(text: str) -> None:
    raise LookupError(text)


async def fails_when_cancelled() -> None:
    try:
        await never()
    except asyncio.CancelledError:
        raise LookupError("cleanup") from None


async def test_the_first_event_wins_and_the_others_have_ended() -> None:
    event, other = asyncio.ensure_future(asyncio.sleep(0, "done")), asyncio.ensure_future(never())

    assert await first(other, event) is event
    assert event.result() == "done"
    assert other.cancelled()


async def test_of_events_at_the_same_time_the_earliest_argument_wins() -> None:
    loop = asyncio.get_running_loop()
    one, two = loop.create_future(), loop.create_future()
    two.set_result(None)
    one.set_result(None)

    assert await first(one, two) is one


async def test_no_exception_is_lost() -> None:
    with pytest.raises(LookupError, match="one") as failure:
        await first(fails("one"), fails("two"))
    assert failure.value.__notes__ == ["at the same time: LookupError('two')"]
    with pytest.raises(LookupError, match="cleanup"):
        await first(asyncio.sleep(0.001), fails_when_cancelled())


async def test_cancelling_the_wait_cancels_every_event() -> None:
    events = [asyncio.ensure_future(never()) for _ in range(2)]
    waiting = asyncio.ensure_future(first(*events))
    await settle()
    waiting.cancel()
    await asyncio.wait((waiting,))

    assert [each.cancelled() for each in (waiting, *events)] == [True, True, True]


async def test_a_shielded_event_survives() -> None:
    event = asyncio.get_running_loop().create_future()
    await first(asyncio.sleep(0), shielded(event))

    assert not event.done()


async def test_a_shield_ends_like_its_event() -> None:
    events = [asyncio.get_running_loop().create_future() for _ in range(3)]
    shields = [shielded(each) for each in events]
    events[0].set_result(1)
    events[1].set_exception(error := OSError())
    events[2].cancel()
    await asyncio.wait(shields)

    assert (shields[0].result(), shields[1].exception(), shields[2].cancelled()) == (1, error, True)


@pytest.mark.parametrize("is_at_once", [True, False])
async def test_a_failure_behind_a_cancelled_shield_is_left_to_its_owner(is_at_once: bool) -> None:
    loop, logged = asyncio.get_running_loop(), []
    loop.set_exception_handler(lambda _, context: logged.append(context))
    event = loop.create_future()
    shielded(event).cancel()
    if not is_at_once:
        await settle()
    event.set_exception(error := OSError())
    await settle()

    assert (event.exception(), logged) == (error, [])


async def test_a_timeout_passes_on_the_given_clock() -> None:
    clock = ManualClock()
    waiting = asyncio.ensure_future(within(clock, 5.0, never()))
    await clock.advance(4.9)
    assert not waiting.done()
    await clock.advance(0.1)

    with pytest.raises(TimeoutError):
        await waiting
    assert await within(clock, 5.0, asyncio.sleep(0, "done")) == "done"
