"""Waits for holders, and names those that are behind. ``revoke`` and ``rotate -wait`` share this."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from http import HTTPStatus
from itertools import count
from math import ceil
from typing import Any, TypeVar

from caserver.cli.calls.api import API
from caserver.cli.frame.flags import CommandFailed
from caserver.cli.frame.style import is_released
from caserver.cli.printers import progress
from caserver.cli.printers.output import complain, counted, escaped, table
from caserver.client import UnexpectedResponse
from caserver.common.text.fields import ROOT_ID_SHOWN
from caserver.common.text.quoting import first_few
from caserver.former import keep_names
from caserver.health.holders import FINISHING_LEVEL, after_failure, level_of, partners_among_unable, vanished_text

NEW_LEAVES = "new leaves"  # what holders wait for after a rotation
BEHIND = "Holder that is behind"
STALLED_AFTER = 45  # seconds without progress after the window; a host whose server hangs follows after 36 s
OUTAGE_MAX = 90  # attempts, a second apart
_SHOWN_EVERY = 5  # seconds between two lines of progress
_PAUSE_MIN, _PAUSE_MAX = 0.25, 10.0  # seconds between two requests
# A server counts all holders for each request, so the pause grows with them. Those that need a leaf keep it busy, too.
_LEAVES_PER_SECOND, _HOLDERS_PER_SECOND = 1000, 4000
_FEW, _SOON = 100, 3  # holders, and seconds of the window, below which the next confirmation may be the last
_BAR = 20  # characters
_TOLD_MAX = 10  # holders that are named during a wait, and as many again that fail
_LEFT_OUT_MAX = 20  # rows of each table in a result; more would push its first line off the screen
_PARTNERS_NAMED = 3  # in a line of progress
_FAILED_BEFORE = (
    "-skip-away does not skip it, because its last report was a failure; the log of its agent has the error."
)
_VANISHED = "ephemeral machines are out of contact; if they no longer run: caserver holders dismiss -vanished"

Report = Mapping[str, Any]
Send = Callable[[Mapping[str, str]], Report]
_Answer = TypeVar("_Answer")


def cluster_level(api: API, failure: str) -> int:
    """Ask for the cluster level; 0 if the server is too old to tell."""
    # A follower first catches up with the leader. A default read would also wait for the first root.
    return level_of(api.call(failure, "GET", "/v1/connect/ca/roots", query={"max_stale": "1ms"}).headers)


def require_level(level: int, feature: str) -> None:
    """Raise CommandFailed unless the cluster can store holds, skips and dismissals."""
    if level < FINISHING_LEVEL:
        raise CommandFailed(
            f"{feature} needs cluster level {FINISHING_LEVEL}, but this cluster has {f'level {level}' if level else 'a lower level'}. "
            "Nothing has changed.\nUpgrade all servers to release 0.5.0, and run: caserver operator upgrade finish"
        )


def status_of(failure: CommandFailed) -> int:
    """Return the HTTP status of a failed request; 0 if no server has answered."""
    return failure.__cause__.status if isinstance(failure.__cause__, UnexpectedResponse) else 0


def persistently(
    send: Callable[[], _Answer], pause: Callable[[float], None], advice: str, *, is_first: bool = False
) -> _Answer:
    """Send a request until a leader answers it. ``is_first``: no server has answered yet, so the address may be wrong."""
    for attempt in count(1):
        try:
            return send()
        except CommandFailed as exc:
            status = status_of(exc)
            if is_first and attempt == 1 and not status:
                raise CommandFailed(f"{exc}\nWhen a server answers, repeat the command") from exc
            if 0 < status < HTTPStatus.INTERNAL_SERVER_ERROR:
                raise
            if attempt == OUTAGE_MAX:
                raise CommandFailed(f"{exc}\n{advice}") from exc
            if attempt == 1:
                complain(str(exc).partition("\n")[0] + "\nTrying again until a leader answers.")
        pause(1)
    raise AssertionError("unreachable: the last attempt returns or raises")


class Told:
    """The holders and remedies that a command has printed. The texts must be escaped."""

    def __init__(self) -> None:
        self._problems = set[tuple[str, str, str]]()
        self._remedies = set[str]()
        self._lines = Counter[bool]()  # by whether the holder fails

    def add(self, holders: Sequence[Report]) -> None:
        """Note holders that were printed with their remedies."""
        self._problems.update(map(_key, holders))
        self._remedies.update(holder["Remedy"] for holder in holders)

    def forget_holders(self) -> None:
        """Let each holder be news again."""
        self._problems.clear()
        self._lines.clear()

    def news(self, holder: Report) -> str:
        """Return the line for an awaited holder; empty if it was named before, or if too many were."""
        is_failing = bool(holder.get("IsFailing"))
        if _key(holder) in self._problems or self._lines[is_failing] >= _TOLD_MAX:
            return ""
        ending = f"; {holder['Remedy']}" if is_released() or holder["Remedy"] not in self._remedies else ""
        if holder["DueAt"]:
            ending = f", at {holder['DueAt']}"
        self._lines[is_failing] += 1
        self.add([holder])
        return f"Waiting for {_problem(holder)}{ending}."


def _key(holder: Report) -> tuple[str, str, str]:
    """A holder that stays away is no news, although its reason changes with time."""
    return holder["Service"], holder["Holder"], "" if holder.get("Presence") == "away" else holder["Problem"]


def _problem(holder: Report) -> str:
    service = "" if _is_partner(holder) and not is_released() else f"{holder['Service']} on "
    return f"{service}{holder['Holder']}: {holder['Problem']}"


def awaited_count(report: Report) -> int:
    """Return the number of holders that are behind, and were not skipped."""
    skipped = report["Skipped"]["Total"] if "Skipped" in report else 0
    return int(max(0, report["HoldersBehind"] - skipped))


class Wait:
    """One wait for holders. It knows when they have stalled, and tells the operator what it waits for."""

    def __init__(self, first: Report, pause: Callable[[float], None], tell: Callable[[str], None], told: Told) -> None:
        self._pause, self._tell, self._told = pause, tell, told
        self._fewest, self._window = awaited_count(first), first["ReissueSeconds"]
        self._causes = set[str]()  # of the timers that were named
        self._idle, self._quiet, self._shown = 0.0, float(_SHOWN_EVERY), ""

    @property
    def has_stalled(self) -> bool:
        """Whether nothing has moved for ``STALLED_AFTER`` seconds."""
        return self._idle >= STALLED_AFTER

    def pause(self, report: Report, holders: Sequence[Report], goal: str) -> float:
        """Show the progress, and wait until the next look; return the seconds."""
        holders = [holder for holder in holders if not (holder.get("IsSkipped") or holder.get("IsVanished"))]
        self._show(report, holders, goal)
        for timer in escaped(report.get("Waits", [])):
            if timer["Cause"] not in self._causes:
                self._causes.add(timer["Cause"])
                self._tell(f"Waiting up to {timer['Seconds']} s: {timer['Text']}.")
        for holder in holders:
            if (_needs_operator(holder) or _is_planned(holder)) and (line := self._told.news(escaped(holder))):
                self._tell(line)
        self._pause(seconds := _until_next_look(report))
        self._quiet += seconds
        self._idle += seconds
        return seconds

    def _show(self, report: Report, holders: Sequence[Report], goal: str) -> None:
        is_due = self._quiet >= _SHOWN_EVERY
        if "Waits" in report and not (awaited_count(report) or report["Unknown"] or _timed_partners(report)):
            timers = [f"Waiting {timer['Seconds']} s more: {timer['Text']}." for timer in report["Waits"]]
            progress.update(timers[0] if timers else "Waiting for the next step of the leader.", line="")
        elif not is_released():
            line, details = _short_progress(report, holders, goal)
            self._quiet = 0.0 if is_due else self._quiet
            progress.update(f"{_bar(report)}{line}{details}", line=line if is_due else "")
        elif is_due and not ((line := _progress(report, goal)) == self._shown and _has_plans(report)):
            self._quiet, self._shown = 0.0, line
            self._tell(line)

    def note(self, report: Report, *, is_patient: bool) -> bool:
        """Take the next answer, and return whether a holder has moved. ``is_patient``: also wait for planned moves.

        Only a new minimum is progress, so that a holder which goes back and forth does not keep the command waiting.
        """
        has_moved = awaited_count(report) < self._fewest
        is_planned = is_patient and _has_plans(report)
        if has_moved or is_planned or report.get("Waits") or report["ReissueSeconds"] != self._window:
            self._idle = 0.0
        self._fewest, self._window = min(self._fewest, awaited_count(report)), report["ReissueSeconds"]
        return has_moved


def _until_next_look(report: Report) -> float:
    behind, window = awaited_count(report), report["ReissueSeconds"]
    holders = report["HoldersBehind"] + _up_to_date(report)
    leaves = behind if report.get("Step", "rotate") == "rotate" else 0
    seconds = min(1 + leaves // _LEAVES_PER_SECOND, window or _PAUSE_MAX)
    is_step_due = report.get("Finishes") and not (behind or report["Waits"] or report["Unknown"] or report["Fault"])
    if (report.get("Moving") or is_step_due) and behind < _FEW and window <= _SOON:
        seconds = _PAUSE_MIN
    return float(min(max(seconds, holders / _HOLDERS_PER_SECOND), _PAUSE_MAX))


def _has_plans(report: Report) -> bool:
    return bool(report.get("PodSeconds") or report.get("DueSeconds"))


def _needs_operator(holder: Report) -> bool:
    reasons = {"Away", "Denied", "Silent", "Ended", "NoNewLeaf", *(() if is_released() else ("PartnerFile",))}
    return bool(holder.get("IsFailing")) or holder.get("Reason") in reasons


def _is_partner(holder: Report) -> bool:
    return holder.get("Reason") in ("Partner", "PartnerFile")


def _is_planned(holder: Report) -> bool:
    """Return whether to name a holder with its time. Pods are too many, and have advice of their own."""
    return bool(holder.get("DueAt")) and holder["Reason"] != "Pod"


def _progress(report: Report, goal: str) -> str:
    parts = [f"holders behind: {awaited_count(report)}"]
    parts += ["an agent has yet to confirm"] if report.get("Moving") and not report["HoldersBehind"] else []
    parts += ["others are unknown"] if report["Unknown"] else []
    parts += [f"running holders move within {report['ReissueSeconds']} s"] if report["ReissueSeconds"] else []
    pods, due = report.get("PodSeconds", 0), report.get("DueSeconds", 0)
    parts += [f"the last planned move is within {ceil(due / 60)} min"] if due > pods else []
    parts += [f"pods within {ceil(pods / 60)} min"] if pods else []
    return f"Waiting for {goal}; {'; '.join(parts)}."


def _short_progress(report: Report, holders: Sequence[Report], goal: str) -> tuple[str, str]:
    """Return a line that changes only with progress, and the countdown that a terminal shows after it."""
    behind, planned = awaited_count(report), max(report.get("PodSeconds", 0), report.get("DueSeconds", 0))
    if goal == NEW_LEAVES and any(map(_is_partner, holders)):
        goal = "the new root"  # a partner gets no leaves
    line = f"Waiting for {awaited(behind, holders) or 'the holders'} to get {goal}"
    if unable := _timed_partners(report):
        line += f"; {_partners(unable)} cannot report, so this takes a fixed time"
    line += "; others are unknown" if report["Unknown"] else ""
    line += f"; the last is planned within {ceil(planned / 60)} min" if planned else ""
    return f"{line}.", f" About {report['ReissueSeconds']} s are left." if report["ReissueSeconds"] else ""


def _timed_partners(report: Report) -> list[str]:
    """Return the partners that get a fixed time in the first step of a revocation, if no holder is behind."""
    is_timed = report.get("Step") == "rotate" and report["ReissueSeconds"] and not awaited_count(report)
    return list(report.get("UnablePartners", ())) if is_timed else []


def awaited(total: int, holders: Sequence[Report]) -> str:
    """Count the holders that are behind, and name the partners among them."""
    names = [each["Holder"].removeprefix("partner ") for each in holders if _is_partner(each)]
    parts = [counted(total - len(names), "holder")] if total > len(names) else []
    return " and ".join([*parts, _partners(names)] if names else parts)


def _partners(names: list[str]) -> str:
    return f"the partner{'s' if names[1:] else ''} {first_few(names, _PARTNERS_NAMED)}"


def _bar(report: Report) -> str:
    if not (total := _up_to_date(report) + awaited_count(report)) or "Confirmed" not in report:
        return ""
    return f"[{('#' * (_BAR * _up_to_date(report) // total)).ljust(_BAR, '.')}] "


def _up_to_date(report: Report) -> int:
    return sum(report.get(each, 0) for each in ("Confirmed", "Written", "Unable"))


def with_short_ids(text: str) -> str:
    """Return a text with the beginning of each root ID, which all commands accept."""
    return re.sub(r"\b[0-9a-f]{2}(?::[0-9a-f]{2}){19}\b(?!:[0-9a-f])", lambda found: found[0][:ROOT_ID_SHOWN], text)


def counts(report: Report) -> list[str]:
    """Return a line with the holders that are up to date or gone; none if the server does not count them."""
    if "Confirmed" not in report:
        return []
    if is_released():
        line = f"Holders: {report['Confirmed']} confirmed, {report['Written']} only written, {report['Unable']} unable to report."
        return [line + (f"\nHolders that are gone: {report['Gone']}." if report.get("Gone") else "")]
    verified = min(report.get("Verified", 0), report["Confirmed"])
    kinds = {
        "verified": verified,
        "delivered but not verified" if "Verified" in report else "confirmed": report["Confirmed"] - verified,
        "with new files but no confirmed reload": report["Written"],
        f"unable to report{partners_among_unable(report)}": report["Unable"],
        "skipped": report["HoldersBehind"] - awaited_count(report),
        "gone": report.get("Gone", 0),
    }
    parts = [f"{number} {text}" for text, number in kinds.items() if number]
    return [f"Holders of leaves: {', '.join(parts)}."] if parts else []


def left_out(report: Report, groups: Sequence[str] = ("Skipped", "CutOff", "Unverified")) -> list[str]:
    """Return paragraphs with the holders for which a finished change has no proof. The texts must be escaped."""
    titles = {"Skipped": "was skipped", "CutOff": "was cut off earlier", "Unverified": "is not verified"}
    found = []
    is_cut = False
    for member in groups:
        if group := report.get(member):
            found += named({**group, "Named": group["Named"][:_LEFT_OUT_MAX]}, f"Holder that {titles[member]}")
            is_cut |= len(group["Named"]) > _LEFT_OUT_MAX
    return found + (["For longer lists, run: caserver holders"] if is_cut else [])


def without_repeats(paragraphs: Sequence[str]) -> list[str]:
    """Leave out each line that an earlier paragraph has, so that several tables share their remedies."""
    seen = set[str]()
    found = []
    for paragraph in paragraphs:
        lines = [line for line in paragraph.splitlines() if line not in seen]
        seen.update(lines)
        found += ["\n".join(lines)] if lines else []
    return found


def named(group: Report, title: str) -> list[str]:
    """Like ``listed``, for a member of an answer with ``Total``, ``Vanished`` and ``Named``."""
    return _paragraphs(group["Named"], group["Total"], title, group["Vanished"], with_presence=True)


def listed(holders: Sequence[Report], total: int, title: str, *, vanished: int = 0) -> list[str]:
    """Return paragraphs with a table of holders, and the remedy for each reason. The texts must be escaped.

    Failing holders come first, and the ``vanished`` ones of ``total`` share one line.
    """
    others = [holder for holder in holders if not holder.get("IsVanished")]
    with_presence = not is_released() and any(holder.get("Presence") for holder in holders)
    return _paragraphs(others, total, title, max(vanished, len(holders) - len(others)), with_presence=with_presence)


def _paragraphs(holders: Sequence[Report], total: int, title: str, vanished: int, *, with_presence: bool) -> list[str]:
    if not (holders or vanished):
        return []
    holders = sorted(holders, key=lambda holder: not holder.get("IsFailing"))
    remedies = {
        holder["Reason"]: f"{holder['Problem']}; {holder['Remedy']}." for holder in holders if holder.get("Reason")
    }
    rows = [["Service", title, "Reason", "Presence" if with_presence else "Last contact"]]
    for holder in holders:
        contact = _presence(holder) if with_presence else holder.get("LastContact") or "unknown"
        rows.append([holder["Service"], holder["Holder"], holder.get("Reason", ""), contact])
        if with_presence and after_failure(holder):
            remedies[f"after {holder['LastFailure']}"] = _FAILED_BEFORE
    if vanished:
        rows.append(["-", vanished_text(vanished), "Vanished", "away"])
        remedies["Vanished"] = _VANISHED
    text = table([row if remedies else row[:2] for row in rows]).rstrip()
    if (more := total - vanished - len(holders)) > 0:
        text += f"\nand {more} more"
    return [text, "\n".join(f"{reason}: {words}" for reason, words in remedies.items())] if remedies else [text]


def _presence(holder: Report) -> str:
    text: str = f"away since {holder['AwaySince']}" if holder.get("AwaySince") else holder.get("Presence") or "-"
    return text + after_failure(holder)


keep_names(__name__)
