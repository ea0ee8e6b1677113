import asyncio
from collections.abc import Awaitable, Callable

import pytest
import structlog.testing

from caserver.server.daemon.supervision import Supervisor
from tests.testkit.waiting import HANG_LIMIT


async def ends() -> None:
    await asyncio.sleep(0)


async def breaks() -> None:
    raise LookupError("a defect")


async def is_cancelled() -> None:
    task = asyncio.current_task()
    assert task is not None
    task.cancel()
    await asyncio.sleep(0)


async def awaits_what_was_cancelled() -> None:
    future = asyncio.get_running_loop().create_future()
    future.cancel()
    await future


@pytest.mark.parametrize(
    ("work", "reason"),
    [
        (ends, "the work ended"),
        (breaks, "a defect"),
        (is_cancelled, "the work was cancelled"),
        (awaits_what_was_cancelled, "the work was cancelled"),
    ],
    ids=lambda value: getattr(value, "__name__", ""),
)
async def test_work_that_ends_too_early_is_a_failure(work: Callable[[], Awaitable[None]], reason: str) -> None:
    supervisor = Supervisor()
    with structlog.testing.capture_logs() as lines:
        async with supervisor.running("work", work):
            await asyncio.wait((supervisor.failed,), timeout=HANG_LIMIT)

    assert reason in str(supervisor.failed.exception())
    assert [each["work"] for each in lines] == ["work"]


async def test_leaving_the_context_ends_the_work_without_a_failure() -> None:
    supervisor, ended = Supervisor(), asyncio.Event()

    async def work() -> None:
        try:
            await asyncio.Event().wait()
        finally:
            ended.set()

    async with supervisor.running("work", work):
        await asyncio.sleep(0)

    assert ended.is_set()
    assert not supervisor.failed.done()


async def test_the_first_of_two_failures_counts() -> None:
    supervisor = Supervisor()
    async with supervisor.running("one", breaks):
        await asyncio.wait((supervisor.failed,), timeout=HANG_LIMIT)
        async with supervisor.running("two", ends):
            await asyncio.sleep(0.01)

    assert isinstance(supervisor.failed.exception(), LookupError)
