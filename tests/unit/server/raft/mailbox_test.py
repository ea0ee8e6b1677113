"""Calls and answers between two loops."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from functools import partial

import pytest

from caserver.server.raft.mailbox import Answers, Mailbox, settle
from tests.testkit.waiting import HANG_LIMIT


async def test_calls_of_another_thread_run_in_order() -> None:
    seen: list[int] = []
    done = asyncio.Event()
    mailbox = Mailbox(asyncio.get_running_loop())

    def put_many() -> None:
        for number in range(5000):
            mailbox.put(seen.append, number)
        mailbox.put(done.set)

    threading.Thread(target=put_many).start()
    await asyncio.wait_for(done.wait(), HANG_LIMIT)
    assert seen == list(range(5000))


async def test_calls_put_together_share_one_wake_up(monkeypatch: pytest.MonkeyPatch) -> None:
    loop = asyncio.get_running_loop()
    wake_ups: list[object] = []
    original = loop.call_soon_threadsafe

    def counted(call: Callable[..., None]) -> asyncio.Handle:
        wake_ups.append(call)
        return original(call)

    monkeypatch.setattr(loop, "call_soon_threadsafe", counted)
    done = asyncio.Event()
    mailbox = Mailbox(loop)
    for _ in range(10):
        mailbox.put(lambda: None)
    mailbox.put(done.set)
    await done.wait()
    assert len(wake_ups) == 1


async def test_calls_put_together_share_the_step_after_them() -> None:
    seen: list[str] = []
    mailbox = Mailbox(asyncio.get_running_loop(), after=partial(seen.append, "after"))
    mailbox.put(seen.append, "first")
    mailbox.put(seen.append, "second")
    await asyncio.sleep(0)
    assert seen == ["first", "second", "after"]


async def test_a_call_that_puts_another_is_not_the_last_one() -> None:
    done = asyncio.Event()
    mailbox = Mailbox(asyncio.get_running_loop())
    mailbox.put(mailbox.put, done.set)
    await asyncio.wait_for(done.wait(), HANG_LIMIT)


async def test_a_call_that_raises_does_not_stop_the_others() -> None:
    loop = asyncio.get_running_loop()
    reported: list[object] = []
    loop.set_exception_handler(lambda _, context: reported.append(context.get("exception")))
    done = asyncio.Event()
    mailbox = Mailbox(loop)
    fault = ValueError("a defect")
    mailbox.put(partial(_raise, fault))
    mailbox.put(done.set)
    await asyncio.wait_for(done.wait(), HANG_LIMIT)
    assert reported == [fault]


def _raise(fault: Exception) -> None:
    raise fault


def test_putting_into_a_closed_loop_is_harmless() -> None:
    loop = asyncio.new_event_loop()
    mailbox = Mailbox(loop)
    loop.close()
    mailbox.put(print)


async def test_each_future_without_an_answer_gets_the_substitute_in_time() -> None:
    answers = Answers(asyncio.get_running_loop())
    later = answers.expect(600.0, lambda reason: reason)
    last, first = answers.expect(0.02, lambda _: "last"), answers.expect(0.0, lambda _: "first")
    dropped = answers.expect(0.01, lambda _: "dropped")
    answers.forget(dropped)
    assert (await asyncio.wait_for(last, HANG_LIMIT), first.result()) == ("last", "first")
    assert not dropped.done()
    answers.give_up_all("stopped")
    assert later.result() == "stopped"
    assert len(answers) == 0


async def test_a_deadline_before_the_next_one_is_kept() -> None:
    answers = Answers(asyncio.get_running_loop())
    far = answers.expect(600.0, lambda _: "far")
    for _ in range(2):
        assert await asyncio.wait_for(answers.expect(0.0, lambda _: "near"), HANG_LIMIT) == "near"
    assert not far.done()


async def test_an_answer_of_another_thread_or_its_substitute_arrives() -> None:
    answers = Answers(asyncio.get_running_loop())
    answered = answers.expect(HANG_LIMIT, lambda _: "nothing")
    late = answers.expect(0.0, lambda reason: reason or "no answer in time")
    stopped = answers.expect(HANG_LIMIT, lambda reason: reason or "no answer in time")
    threading.Thread(target=answers.put, args=(settle, answered, "here")).start()
    assert await answered == "here"
    assert await late == "no answer in time"
    answers.put(settle, late, "too late")
    answers.forget(answered)
    answers.give_up_all("the other side has ended")
    assert await stopped == "the other side has ended"
    assert late.result() == "no answer in time"
