"""Follows the open requests for this signer."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection
from contextlib import suppress
from dataclasses import dataclass

import msgspec
import structlog

from caserver.common.backoff import Backoff
from caserver.errors import CaserverError
from caserver.host.signer.list_watch import ListWatch
from caserver.host.signer.objects import GROUP, REQUESTS, Request
from caserver.host.signer.orders import Signed
from caserver.host.signer.part import Dependencies, Part
from caserver.pki.certificates import read_first, serial_text

# Seconds.
SPREAD = 0.5  # over which signers begin with a new request, so that mostly one of them signs it
_RETRY = (1.0, 30.0)  # until the first and the last repetition of a request

_log = structlog.get_logger("caserver.signer")


@dataclass(eq=False)
class Waiting:
    """An open request."""

    request: Request
    data: bytes  # the whole object
    version: str  # of the API
    rank: float  # random, so that two signers work through a burst in different orders; each leaf raises it
    due: float  # monotonic
    backoff: Backoff
    pod: tuple[str, int] | None = None  # its workload and number of leaves, once the pod was checked
    kept: Signed | None = None  # a leaf for the next attempt
    told: str = ""  # the last reason why it waits
    failure: str = ""  # the last one in the log
    is_over: bool = False


class Watch(ListWatch):
    """Keeps the table of open requests."""

    def __init__(self, dependencies: Dependencies, delivered: Callable[[str, str], None]) -> None:
        """``delivered`` gets the UID of the pod and the serial number of each leaf that any signer has written."""
        selectors = {"fieldSelector": f"spec.signerName={dependencies.settings.signer_name}"}
        super().__init__(dependencies, Part(dependencies, "watch", "watch the requests"), selectors)
        self._delivered = delivered
        self._version = ""  # of the API
        self.waiting: dict[str, Waiting] = {}  # by UID
        self.news = asyncio.Event()  # its reader clears it

    def end(self, waiting: Waiting) -> None:
        """Forget a request that is answered or gone."""
        waiting.is_over = True
        self.waiting.pop(waiting.request.metadata.uid, None)

    async def _locate(self) -> str:
        self._version = await self._dependencies.kubernetes.version_of(REQUESTS)
        return f"/apis/{GROUP}/{self._version}/{REQUESTS}"

    def _keep_only(self, keys: Collection[str]) -> None:
        for uid in [uid for uid in self.waiting if uid not in keys]:
            self.end(self.waiting[uid])

    def _on_news(self) -> None:
        self.news.set()

    def _note(self, data: msgspec.Raw, *, is_deleted: bool = False) -> str:
        """Enter the latest form of a request, and return its UID."""
        try:
            request = msgspec.json.decode(data, type=Request)
        except ValueError as exc:  # it must not block the others
            _log.warning("ignored a request that cannot be read", error=str(exc))
            return ""
        uid, entropy = request.metadata.uid, self._dependencies.entropy
        known = self.waiting.get(uid)
        if is_deleted or not request.is_open:
            if known is not None:
                self.end(known)
            if not is_deleted:
                with suppress(ValueError, CaserverError):  # a denied one has no leaf
                    leaf = read_first(request.status.certificate_chain)
                    self._delivered(request.spec.pod_uid, serial_text(leaf.serial_number))
        elif known is None:
            rank = entropy.uniform(0.0, 1.0)
            due = self._dependencies.clock.monotonic() + rank * SPREAD
            self.waiting[uid] = Waiting(request, bytes(data), self._version, rank, due, Backoff(*_RETRY, entropy))
        else:
            known.request, known.data, known.version = request, bytes(data), self._version
        return uid
