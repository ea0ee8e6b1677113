"""The released counts and tables of holders, for `connect ca` rotate, revoke and status."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from caserver.cli.ca.holder_texts import HolderPrinter, remedies, vanished_advice
from caserver.cli.ca.told import Told
from caserver.cli.printers.output import table
from caserver.health.holders import vanished_text

if TYPE_CHECKING:
    from caserver.common.answers.holders import Holders, Straggler
    from caserver.common.answers.revocation import RevocationStatus


# ruff: noqa: D102 - the methods are those of the plain classes


class FrozenHolderPrinter(HolderPrinter):
    """Describes holders as release 0.4.0 did."""

    def listed(
        self, holders: Sequence[Straggler], total: int, title: str, *, vanished: int = 0, told: Told | None = None
    ) -> list[str]:
        """Scripts may read the rows of a blocked command, so they are printed even if they were ``told``."""
        named = sorted(
            (each for each in holders if not each.get("IsVanished")), key=lambda each: not each.get("IsFailing")
        )
        vanished = max(vanished, len(holders) - len(named))
        if not (named or vanished):
            return []
        rows = [["Service", title, "Reason", "Last contact"]]
        rows += [
            [each["Service"], each["Holder"], each.get("Reason", ""), each.get("LastContact") or "unknown"]
            for each in named
        ]
        rows += [["-", vanished_text(vanished), "Vanished", "away"]] if vanished else []
        has_reasons = any(row[2] for row in rows[1:])
        text = table([row if has_reasons else row[:2] for row in rows]).rstrip()
        if (more := total - vanished - len(named)) > 0:
            text += f"\nand {more} more"
        news = [each for each in named if each.get("Reason") and not (told and told.has_remedy(each))]
        advice = [*remedies(news, label=_reason_and_problem), *vanished_advice(vanished)]
        return [text, "\n".join(advice)] if advice else [text]

    def counts(self, report: Holders | RevocationStatus, skipped: int = 0) -> list[str]:
        if "Confirmed" not in report:
            return []
        line = f"Holders: {report['Confirmed']} confirmed, {report['Written']} only written, {report['Unable']} unable to report."
        return [line + (f"\nHolders that are gone: {report['Gone']}." if report.get("Gone") else "")]

    def _nobody_behind(self, report: Holders) -> str:
        return "No holder is behind."


def _reason_and_problem(holders: Sequence[Straggler]) -> str:
    return f"{holders[0]['Reason']}: {holders[0]['Problem']}; "
