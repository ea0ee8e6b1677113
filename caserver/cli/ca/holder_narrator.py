"""What a command prints while it waits for holders: the progress, and each timer and problem once."""

from __future__ import annotations

import sys
from collections import Counter, defaultdict
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from math import ceil
from typing import TYPE_CHECKING

from caserver.cli.ca.holders import Progress, is_partner, name_of, shared_remedy
from caserver.cli.ca.told import Told
from caserver.cli.frame.flags import Parsed
from caserver.cli.printers.output import complain, counted, escaped, say_now
from caserver.cli.printers.progress import shown_on, update
from caserver.common.former_sentences.health import partner_domain
from caserver.common.text.quoting import first_few

if TYPE_CHECKING:
    from caserver.common.answers.holders import HolderGroup, Straggler
    from caserver.common.answers.revocation import RevocationWait


_GOALS = {"rotate": "new leaves", "shorten": "new chains", "withdraw": "the new trust bundle"}  # by the last step
_URGENT_REASONS = frozenset(
    {"Away", "Denied", "Silent", "Ended", "NoNewLeaf", "OtherToken", "PartnerFile"}
)  # need an operator
_SHOWN_EVERY = 60  # seconds between two lines of progress
_SHORT_WAIT = 10  # seconds
_BAR = 20  # characters
_TOLD_MAX = 10  # lines about holders during a wait, and as many again about failing ones
_HOLDERS_NAMED = 5  # in such a line
_PARTNERS_NAMED = 3  # in a line of progress


def teller(parsed: Parsed) -> Callable[[str], None]:
    """Return the function that prints the messages of a wait. JSON has standard output to itself."""
    return complain if parsed.text("format") == "json" else say_now


def progress_shown(parsed: Parsed) -> AbstractContextManager[None]:
    """Show the progress on the stream of ``teller``."""
    return shown_on(sys.stderr if parsed.text("format") == "json" else sys.stdout)


class WaitNarrator:
    """Tells the operator what the waits of one command wait for."""

    def __init__(self, tell: Callable[[str], None], *, force: bool = False) -> None:
        self._tell = tell
        self._force = force
        self.told = Told()
        self._counted = Told()  # also the holders that a line has only counted, and the result must name
        self._lines = Counter[bool]()  # by whether the holders fail
        self._plans = set[tuple[str, str]]()  # steps, with the reasons of holders that move later by themselves
        self._timers = set[tuple[str, str]]()  # steps, with the causes
        self._kinds: object = None  # of the awaited holders; a further line names a partner that alone is left
        self._next_line = 0.0  # seconds until a line of progress is due

    def begin(self) -> None:
        """Begin a further wait, whose progress is news."""
        self._next_line = 0.0

    def announce(self, paragraphs: Sequence[str], blockers: HolderGroup) -> None:
        """Print who will block the wait, with the advice. The texts must be escaped."""
        self.say_once(paragraphs)
        self.told.add_blockers(blockers)

    def say_once(self, paragraphs: Sequence[str]) -> None:
        """Print the paragraphs that were not printed yet."""
        if news := self.told.news(paragraphs):
            self._tell("\n" + "\n\n".join(news) + "\n\n")

    def forget_holders(self) -> None:
        """Let each holder be news again."""
        self.told.forget_holders()
        self._counted.forget_holders()
        self._lines.clear()

    def show(self, progress: Progress, seconds: float) -> None:
        """Print the progress and the news, before a pause of ``seconds``."""
        progress = progress.when_forced() if self._force else progress
        if progress.timers is not None and progress.is_complete and not progress.timed_partners:
            update(_countdown(progress.timers), line="")
        else:
            self._show_holders(progress)
        self._next_line -= seconds
        asks_soon = not self._force and any(holder.get("IsFetchedOnce") for holder in progress.named)
        timers = () if asks_soon else progress.timers or ()
        for timer in map(escaped, timers[:1]):  # the longest; the others delay nothing
            if _is_news(timer) and (progress.step, timer["Cause"]) not in self._timers:
                self._timers.add((progress.step, timer["Cause"]))
                self._tell(f"Waiting up to {timer['Seconds']} s: {timer['Text']}.")
        for holders in self._new_problems(progress):
            self._name(holders, progress.step)

    def _show_holders(self, progress: Progress) -> None:
        """Show how many holders are behind."""
        partners = [partner_domain(holder) for holder in progress.named if is_partner(holder)]
        kinds = partners, progress.awaited > len(partners), progress.timed_partners
        is_due = self._next_line <= 0 or (bool(partners or progress.timed_partners) and kinds != self._kinds)
        self._kinds = kinds
        line = _progress_line(progress)
        left = f" About {progress.window} s are left." if progress.window else ""
        update(f"{_bar(progress)}{line}{left}", line=line if is_due else "")
        if is_due:
            self._next_line = _SHOWN_EVERY

    def _new_problems(self, progress: Progress) -> list[list[Straggler]]:
        """Return the holders whose problem is news. Those with the same problem share a list."""
        groups: dict[tuple[str, str, bool], list[Straggler]] = defaultdict(list)
        for holder in map(escaped, filter(_is_worth_naming, progress.named)):
            is_known = holder["DueAt"] and (progress.step, holder["Reason"]) in self._plans
            if not (is_known or self.told.has_holder(holder) or self._counted.has_holder(holder)):
                groups[holder["Problem"], shared_remedy(holder), bool(holder["DueAt"])].append(holder)
        return list(groups.values())

    def _name(self, holders: Sequence[Straggler], step: str) -> None:
        """Print the common problem of some holders in one line, unless too many such lines were printed."""
        first = holders[0]
        is_failing = bool(first.get("IsFailing"))
        if self._lines[is_failing] >= _TOLD_MAX:
            return
        self._lines[is_failing] += 1
        names = first_few([_title(holder) for holder in holders], _HOLDERS_NAMED)
        line = f"Waiting for {names}{'. For each one' if holders[1:] else ''}: {first['Problem']}"
        if first["DueAt"]:
            last = max(holder["DueAt"] or "" for holder in holders)
            line += f", until {last}" if first["Reason"] == "Loading" else f"; that should end by {last}"
            self._plans.add((step, first["Reason"]))
            self._tell(f"{line}.")
        else:
            self._tell(line + self._advice(holders[:_HOLDERS_NAMED]))
            self._counted.add_holders(holders)

    def _advice(self, holders: Sequence[Straggler]) -> str:
        """Return the end of the line about these holders: their remedy, unless it is known, with one command for each."""
        new = [holder for holder in holders if not self.told.has_remedy(holder)]
        self.told.add_holders(holders)
        if not new:
            return "."
        commands = [*dict.fromkeys(holder.get("Command", "") for holder in new)]
        words = f"; {shared_remedy(new[0])}"
        return "\n  ".join([words.rstrip(), *commands]) if commands[1:] else words + (commands[0] or ".")


def _is_news(timer: RevocationWait) -> bool:
    """The step of the rotation has named the time for new leaves, and nobody wonders about a short pause."""
    return timer["Cause"] != "Reissue" and timer["Seconds"] > _SHORT_WAIT


def _title(holder: Straggler) -> str:
    return holder["Holder"] if is_partner(holder) else " on ".join(name_of(holder))


def _is_worth_naming(holder: Straggler) -> bool:
    if holder.get("IsFetchedOnce"):  # the result has it, with the line to type
        return False
    return bool(holder.get("IsFailing")) or holder.get("Reason") in _URGENT_REASONS or _is_planned(holder)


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
