"""The output of ``caserver doctor``: a line for each check, and the verdict."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime
from itertools import groupby
from typing import NamedTuple

from caserver.cli.ca.checkup import label
from caserver.cli.frame.flags import Parsed
from caserver.cli.frame.own_flags import with_own_flags_in
from caserver.cli.printers.colour import Colour, padded, paint
from caserver.cli.printers.output import counted, left, show
from caserver.health.facts import Gap
from caserver.health.judgement import Judgement
from caserver.pki.checks import Check, as_documents

_ASKING = 5  # seconds by which a later answer of the server is ahead of the first one


class Examination(NamedTuple):
    """What ``doctor`` has found."""

    judgement: Judgement
    now: datetime  # of the server
    caveats: Sequence[Check] = ()  # warnings about all that a trial cannot show

    @property
    def is_healthy(self) -> bool:
        """Whether each check has passed, or is only a warning."""
        return not any(check.remedy and not check.is_warning for check in self.judgement.checks)


class DoctorPrinter:
    """Shows an examination to people."""

    def result(self, parsed: Parsed, found: Examination) -> None:
        """Print the checks, as text or as JSON."""
        checks = self._shown(found)
        document = {
            "Healthy": found.is_healthy,
            "Checks": as_documents(checks),
            "NotChecked": found.judgement.not_checked,
        }
        text = "".join(_lines(checks, found.now)) + self._ending(checks, found.judgement.unread)
        show(parsed, document, lambda _: text)

    def _shown(self, found: Examination) -> list[Check]:
        return [*found.judgement.checks, *found.caveats]

    def _ending(self, checks: list[Check], unread: Mapping[str, Gap]) -> str:
        start = f"{padded(paint('?', Colour.WARNING), 6)}{'not checked':13}"
        lines = (start + one_line(f"{subject}: {gap.reason}") for subject, gap in unread.items())
        return "".join(f"{line}\n" for line in lines) + _verdict(checks, unread)


def _verdict(checks: list[Check], unread: Mapping[str, Gap]) -> str:
    judgement = Judgement(checks, unread)
    if judgement.word == "unknown":
        return f"\n{paint(judgement.headline, Colour.WARNING)}\n"
    warnings = sum(each.is_warning for each in checks)
    if failures := sum(bool(each.remedy) for each in checks if not each.is_warning):
        text = counted(failures, "problem") + (f" and {counted(warnings, 'warning')}" if warnings else "")
        return f"\n{paint(f'Found {text}.', Colour.BAD)} Each line with -> says what to do.\n"
    if warnings:
        return f"\n{paint('No check has failed', Colour.WARNING)}, but read the {counted(warnings, 'warning')} above.\n"
    return f"\n{paint('All checks have passed.', Colour.GOOD)}\n"


def _lines(checks: Sequence[Check], now: datetime) -> Iterator[str]:
    """Yield one line for each check. Neighbours with the same remedy share its line."""
    for remedy, group in groupby(checks, lambda check: with_own_flags_in(check.remedy, check.commands)):
        for check in group:
            yield f"{padded(label(check), 6)}{check.name:13}{one_line(check.result)}{_when(check, now)}\n"
        if remedy:
            yield f"{'':19}-> {one_line(remedy)}\n"


def _when(check: Check, now: datetime) -> str:
    if check.fails_at is None:
        return ""
    is_broken = (check.fails_at - now).total_seconds() <= _ASKING
    return " (broken now)" if is_broken else f" (breaks in {left(check.fails_at.isoformat(), now)})"


def one_line(text: str) -> str:
    """Replace control characters: terminals obey them, and a foreign certificate may contain some."""
    return "".join(each if each.isprintable() else "?" for each in text.replace(":\n", ": ").replace("\n", "; "))
