"""The four loops that answer kubelets and publish the roots."""

from __future__ import annotations

from collections.abc import Iterator

from caserver.common.awaiting import first
from caserver.common.telemetry.metrics import SIGNER_ANSWERS, SIGNER_WAITED, SIGNER_WAITING, Reading
from caserver.host.signer.answers import Answers
from caserver.host.signer.holders import Holders
from caserver.host.signer.part import Dependencies
from caserver.host.signer.roots import Roots
from caserver.host.signer.watch import Watch


class PodCertificates:
    """A ``Duty`` that all signers do at the same time."""

    def __init__(self, dependencies: Dependencies) -> None:
        self._roots = Roots(dependencies)
        self._holders = Holders(dependencies, self._roots)
        self._watch = Watch(dependencies, self._holders.delivered)
        self._answers = Answers(dependencies, self._watch, self._roots)
        self._loops = self._watch, self._roots, self._answers, self._holders

    async def run(self) -> None:
        """Work until cancelled."""
        await first(*(loop.run() for loop in self._loops))

    async def leave(self) -> None:
        """Do nothing: the other signers work already."""

    def is_ready(self) -> bool:
        """Return whether the watch works, and the roots were published."""
        return self._watch.is_open and self._roots.confirmed.is_set()

    @property
    def problems(self) -> dict[str, str]:
        """The problem of each loop; empty if it works."""
        return {loop.part.name: loop.part.problem for loop in self._loops}

    def readings(self) -> Iterator[Reading]:
        """Yield the metrics."""
        waiting = self._watch.waiting.values()
        yield Reading(SIGNER_WAITING, len(waiting))
        yield Reading(SIGNER_WAITED, max([0, *(int(self._answers.age(request)) for request in waiting)]))
        yield from (Reading(SIGNER_ANSWERS, count, {"result": name}) for name, count in self._answers.results.items())
