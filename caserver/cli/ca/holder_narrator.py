"""What a command prints while it waits for holders: the progress, and each timer and problem once."""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from math import ceil
from typing import TYPE_CHECKING

from caserver.cli.ca.holders import Progress, is_partner, name_of, shared_remedy
from caserver.cli.frame.flags import Parsed
from caserver.cli.printers.output import complain, counted, escaped, say_now
from caserver.cli.printers.progress import shown_on, update
from caserver.common.former_sentences.health import partner_domain
from caserver.common.text.quoting import first_few

if TYPE_CHECKING:
    from caserver.common.answers.holders import Straggler
    from caserver.common.answers.revocation import RevocationWait


_GOALS = {"rotate": "new leaves", "shorten": "new chains", "withdraw": "the new trust bundle"}  # by the last step
_URGENT_REASONS = frozenset({"Away", "Denied", "Silent", "Ended", "NoNewLeaf", "PartnerFile"})  # need an operator
_SHOWN_EVERY = 5  # seconds between two lines of progress
_BAR = 20  # characters
_TOLD_MAX = 10  # holders that are named during a wait, and as many again that fail
_PARTNERS_NAMED = 3  # in a line of progress


def teller(parsed: Parsed) -> Callable[[str], None]:
    """Return the function that prints the messages of a wait. JSON has standard output to itself."""
    return complain if parsed.text("format") == "json" else say_now


def progress_shown(parsed: Parsed) -> AbstractContextManager[None]:
    """Show the progress on the stream of ``teller``."""
    return shown_on(sys.stderr if parsed.text("format") == "json" else sys.stdout)


class WaitNarrator:
    """Tells the operator what the waits of one command wait for."""

    def __init__(self, tell: Callable[[str], None]) -> None:
        self._tell = tell
        self._problems = set[tuple[str, str, str]]()
        self._remedies = set[str]()
        self._lines = Counter[bool]()  # by whether the holder fails
        self._timers = set[str]()
        self._next_line = 0.0  # seconds until a line of progress is due

    def begin(self) -> None:
        """Begin a further wait, whose progress and timers are news."""
        self._timers.clear()
        self._next_line = 0.0

    def remember(self, holders: Sequence[Straggler]) -> None:
        """Note holders that were printed with their remedies. The texts must be escaped."""
        self._problems.update(map(_key, holders))
        self._remedies.update(map(shared_remedy, holders))

    def forget_holders(self) -> None:
        """Let each holder be news again."""
        self._problems.clear()
        self._lines.clear()

    def show(self, progress: Progress, seconds: float) -> None:
        """Print the progress and the news, before a pause of ``seconds``."""
        if progress.timers is not None and progress.is_complete and not progress.timed_partners:
            update(_countdown(progress.timers), line="")
        else:
            self._show_holders(progress)
        self._next_line -= seconds
        for timer in map(escaped, progress.timers or ()):
            if timer["Cause"] not in self._timers:
                self._timers.add(timer["Cause"])
                self._tell(f"Waiting up to {timer['Seconds']} s: {timer['Text']}.")
        for holder in progress.named:
            if holder.get("IsFailing") or holder.get("Reason") in _URGENT_REASONS or _is_planned(holder):
                self._name(escaped(holder))

    def _show_holders(self, progress: Progress) -> None:
        """Show how many holders are behind."""
        is_due = self._next_line <= 0
        line = _progress_line(progress)
        left = f" About {progress.window} s are left." if progress.window else ""
        update(f"{_bar(progress)}{line}{left}", line=line if is_due else "")
        if is_due:
            self._next_line = _SHOWN_EVERY

    def _name(self, holder: Straggler) -> None:
        """Print the problem of a holder, unless it was named before, or too many were."""
        is_failing = bool(holder.get("IsFailing"))
        if _key(holder) in self._problems or self._lines[is_failing] >= _TOLD_MAX:
            return
        line = f"Waiting for {_title(holder)}: {holder['Problem']}"
        if holder["DueAt"]:
            line += f", {'until' if holder['Reason'] == 'Loading' else 'at'} {holder['DueAt']}"
        elif shared_remedy(holder) not in self._remedies:
            line += f"; {holder['Remedy']}"
        self._lines[is_failing] += 1
        self.remember([holder])
        self._tell(line if holder.get("Command") and line.endswith(holder["Command"]) else f"{line}.")


def _title(holder: Straggler) -> str:
    return holder["Holder"] if is_partner(holder) else " on ".join(name_of(holder))


def _key(holder: Straggler) -> tuple[str, str, str]:
    """A holder that stays away is no news, although its reason changes with time."""
    return holder["Service"], holder["Holder"], "" if holder.get("Presence") == "away" else holder["Reason"]


def _is_planned(holder: Straggler) -> bool:
    """Return whether to name a holder with its time. Pods are too many, and have advice of their own."""
    return bool(holder.get("DueAt")) and holder["Reason"] != "Pod"


def _countdown(timers: Sequence[RevocationWait]) -> str:
    if not timers:
        return "Waiting for the next step of the leader."
    return f"Waiting {timers[0]['Seconds']} s more: {timers[0]['Text']}."


def _progress_line(progress: Progress) -> str:
    """Return a line that changes only with progress."""
    goal = _GOALS[progress.step]
    if progress.step == "rotate" and any(map(is_partner, progress.named)):
        goal = "the new root"  # a partner gets no leaves
    parts = [f"Waiting for {awaited(progress.awaited, progress.named) or 'the holders'} to get {goal}"]
    if progress.timed_partners:
        parts.append(f"{_partners(progress.timed_partners)} cannot report, so this takes a fixed time")
    if progress.answer["Unknown"]:
        parts.append("others are unknown")
    if progress.planned_seconds:
        parts.append(f"the last is planned within {ceil(progress.planned_seconds / 60)} min")
    return f"{'; '.join(parts)}."


def awaited(total: int, holders: Sequence[Straggler]) -> str:
    """Count the holders that are behind, and name the partners among them."""
    names = [partner_domain(holder) for holder in holders if is_partner(holder)]
    parts = [counted(total - len(names), "holder")] if total > len(names) else []
    return " and ".join([*parts, _partners(names)] if names else parts)


def _partners(names: Sequence[str]) -> str:
    return f"the partner{'s' if names[1:] else ''} {first_few(list(names), _PARTNERS_NAMED)}"


def _bar(progress: Progress) -> str:
    total = progress.up_to_date + progress.awaited
    if not total or "Confirmed" not in progress.answer:
        return ""
    return f"[{('#' * (_BAR * progress.up_to_date // total)).ljust(_BAR, '.')}] "
