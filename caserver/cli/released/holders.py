"""The released counts and tables of holders, for `connect ca` rotate, revoke and status."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from caserver.cli.ca.holder_texts import HolderPrinter

if TYPE_CHECKING:
    from caserver.common.answers.holders import Holders, Straggler
    from caserver.common.answers.revocation import RevocationStatus


# ruff: noqa: D102 - the methods are those of the plain classes


class FrozenHolderPrinter(HolderPrinter):
    """Describes holders as release 0.4.0 did."""

    _always_lists = True  # scripts may read the rows of a blocked command

    def counts(self, report: Holders | RevocationStatus, skipped: int = 0) -> list[str]:
        if "Confirmed" not in report:
            return []
        line = f"Holders: {report['Confirmed']} confirmed, {report['Written']} only written, {report['Unable']} unable to report."
        return [line + (f"\nHolders that are gone: {report['Gone']}." if report.get("Gone") else "")]

    def _shows_presence(self, holders: Sequence[Straggler]) -> bool:
        return False

    def _nobody_behind(self, report: Holders) -> str:
        return "No holder is behind."
