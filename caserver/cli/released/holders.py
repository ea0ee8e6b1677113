"""The frozen texts about holders, for `connect ca` rotate, revoke and status."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from math import ceil
from typing import TYPE_CHECKING

from caserver.cli.ca.holder_narrator import GOALS, WaitNarrator
from caserver.cli.ca.holder_texts import HolderPrinter
from caserver.cli.ca.holders import Progress, Rotation, name_of

if TYPE_CHECKING:
    from caserver.common.answers.holders import Holders, Straggler
    from caserver.common.answers.revocation import RevocationStatus


# ruff: noqa: D102 - the methods are those of the plain classes


class FrozenHolderPrinter(HolderPrinter):
    """Describes holders as release 0.4.0 did."""

    def narrator(self, tell: Callable[[str], None]) -> WaitNarrator:
        return _FrozenNarrator(tell)

    def counts(self, report: Holders | RevocationStatus, skipped: int = 0) -> list[str]:
        if "Confirmed" not in report:
            return []
        line = f"Holders: {report['Confirmed']} confirmed, {report['Written']} only written, {report['Unable']} unable to report."
        return [line + (f"\nHolders that are gone: {report['Gone']}." if report.get("Gone") else "")]

    def rotation_summary(self, rotation: Rotation) -> str:
        return "\n\n".join([self._headline(rotation), *self.counts(rotation.answer)])

    def _shows_presence(self, holders: Sequence[Straggler]) -> bool:
        return False

    def _nobody_behind(self, report: Holders) -> str:
        return "No holder is behind."


class _FrozenNarrator(WaitNarrator):
    URGENT_REASONS = WaitNarrator.URGENT_REASONS - {"PartnerFile"}
    _last_line = ""

    def begin(self) -> None:
        super().begin()
        self._last_line = ""

    def _show_holders(self, progress: Progress, *, is_due: bool) -> bool:
        line = _progress_line(progress)
        if not is_due or (line == self._last_line and progress.planned_seconds):
            return False
        self._last_line = line
        self._tell(line)
        return True

    def _title(self, holder: Straggler) -> str:
        return " on ".join(name_of(holder))

    def _needs_remedy(self, holder: Straggler) -> bool:
        return True


def _progress_line(progress: Progress) -> str:
    parts = [f"Waiting for {GOALS[progress.step]}", f"holders behind: {progress.awaited}"]
    if progress.moving and not (progress.awaited or progress.skipped):
        parts.append("an agent has yet to confirm")
    if progress.answer["Unknown"]:
        parts.append("others are unknown")
    if progress.window:
        parts.append(f"running holders move within {progress.window} s")
    if progress.planned_seconds > progress.pod_seconds:
        parts.append(f"the last planned move is within {ceil(progress.planned_seconds / 60)} min")
    if progress.pod_seconds:
        parts.append(f"pods within {ceil(progress.pod_seconds / 60)} min")
    return f"{'; '.join(parts)}."
