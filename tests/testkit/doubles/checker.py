"""A second core on the event loop of a test."""

from __future__ import annotations

from collections.abc import Awaitable, Callable

from caserver.server.authority.leaves.checks import answer


class FakeChecker:
    """Answers each job after ``pause``, unless that returns False: then it has died with the job."""

    def __init__(self, pause: Callable[[], Awaitable[bool]]) -> None:
        self._pause = pause
        self.jobs: list[bytes] = []

    def takes(self, checks: int) -> bool:
        return True

    async def ask(self, job: bytes) -> bytes | None:
        self.jobs.append(job)
        return answer(job) if await self._pause() else None
