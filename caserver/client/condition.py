"""A condition for the threads of clients."""

from __future__ import annotations

import os
import select
import threading

_WAIT_MAX = 86400.0  # seconds; poll takes 24 days at most, and ``wait_for`` repeats a wait


class SteadyCondition(threading.Condition):
    """A condition whose timeouts ignore the wall clock.

    A Python that was built for a glibc before 2.30, like that of the packages, times its locks by the wall clock. After
    that clock is set back by a day, a wait of a second would last a day. ``poll`` uses the monotonic clock.
    """

    def __init__(self) -> None:
        super().__init__()
        self._pipes: dict[int, int] = {}  # for each waiting thread, the writing end and its process

    def wait(self, timeout: float | None = None) -> bool:
        """Wait for a notification; False after the timeout."""
        if timeout is None or not hasattr(select, "poll"):
            return super().wait(timeout)
        try:
            reading, writing = os.pipe()
        except OSError:  # no file descriptor is free
            return super().wait(timeout)
        self._pipes[writing] = os.getpid()
        # As in the base class: these two handle a lock that is held several times, and no signal interrupts them.
        held = self._release_save()  # type: ignore[attr-defined]
        try:
            poller = select.poll()
            poller.register(reading, select.POLLIN)
            return bool(poller.poll(min(max(timeout, 0.0), _WAIT_MAX) * 1000))
        finally:
            self._acquire_restore(held)  # type: ignore[attr-defined]
            self._pipes.pop(writing, None)
            os.close(reading)
            os.close(writing)

    def notify(self, n: int = 1) -> None:
        """Wake ``n`` threads without a timeout, and all with one. ``notify_all`` calls this, too."""
        super().notify(n)
        while self._pipes:
            writing, process = self._pipes.popitem()
            if process == os.getpid():  # after a fork, the number may belong to another file
                os.write(writing, b".")
