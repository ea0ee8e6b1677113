"""The released counts and tables of holders, for `connect ca` rotate, revoke and status."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from caserver.cli.ca.holder_texts import ROWS_MAX, HolderPrinter, counting_vanished, remedies, vanished_advice
from caserver.cli.ca.told import Told
from caserver.cli.printers.output import table
from caserver.health.holders import vanished_text

if TYPE_CHECKING:
    from caserver.common.answers.holders import HolderGroup, Holders, Straggler
    from caserver.common.answers.revocation import RevocationStatus


# ruff: noqa: D102 - the methods are those of the plain classes


class FrozenHolderPrinter(HolderPrinter):
    """Describes holders as releases 0.4.0 and 0.5.0 did."""

    def listed(
        self, holders: Sequence[Straggler], total: int, title: str, *, vanished: int = 0, told: Told | None = None
    ) -> list[str]:
        """Scripts may read the rows of a blocked command, so they are printed even if they were ``told``."""
        return _paragraphs(counting_vanished(holders, total, vanished), title, "Last contact", told or Told())

    def left_behind(
        self,
        title: str,
        skipped: HolderGroup | None,
        cut_off: HolderGroup | None,
        unverified: HolderGroup | None,
        told: Told,
    ) -> list[str]:
        del title
        found = list[str]()
        for kind, group in (
            ("was skipped", skipped),
            ("was cut off earlier", cut_off),
            ("is not verified", unverified),
        ):
            if group:
                found += _paragraphs(
                    {**group, "Named": group["Named"][:ROWS_MAX]}, f"Holder that {kind}", "Presence", told
                )
        return found

    def counts(self, report: Holders | RevocationStatus, skipped: int = 0) -> list[str]:
        if "Confirmed" not in report:
            return []
        line = f"Holders: {report['Confirmed']} confirmed, {report['Written']} only written, {report['Unable']} unable to report."
        return [line + (f"\nHolders that are gone: {report['Gone']}." if report.get("Gone") else "")]

    def _nobody_behind(self, report: Holders) -> str:
        return "No holder is behind."


def _paragraphs(group: HolderGroup, title: str, last_column: str, told: Told) -> list[str]:
    named = sorted(group["Named"], key=lambda holder: not holder.get("IsFailing"))
    if not (named or group["Vanished"]):
        return []
    rows = [["Service", title, "Reason", last_column]]
    rows += ([each["Service"], each["Holder"], each.get("Reason", ""), _CELLS[last_column](each)] for each in named)
    rows += [["-", vanished_text(group["Vanished"]), "Vanished", "away"]] if group["Vanished"] else []
    has_reasons = any(row[2] for row in rows[1:])
    text = table([row if has_reasons else row[:2] for row in rows]).rstrip()
    if (more := group["Total"] - group["Vanished"] - len(named)) > 0:
        text += f"\nand {more} more"
    news = [holder for holder in named if holder.get("Reason") and not told.has_remedy(holder)]
    advice = [*remedies(news, label=_reason_and_problem), *vanished_advice(group["Vanished"])]
    return [text, "\n".join(advice)] if advice else [text]


def _last_contact(holder: Straggler) -> str:
    return holder.get("LastContact") or "unknown"


def _presence(holder: Straggler) -> str:
    text = f"away since {holder['AwaySince']}" if holder.get("AwaySince") else holder.get("Presence") or "-"
    failure = holder.get("LastFailure")
    return text + (f", after {failure}" if failure and failure != holder["Reason"] else "")


_CELLS = {"Last contact": _last_contact, "Presence": _presence}


def _reason_and_problem(holders: Sequence[Straggler]) -> str:
    return f"{holders[0]['Reason']}: {holders[0]['Problem']}; "
