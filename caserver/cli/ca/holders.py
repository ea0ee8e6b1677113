"""Waits for holders, and names those that are behind. ``revoke`` and ``rotate -wait`` share this."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from http import HTTPStatus
from itertools import count
from math import ceil
from typing import Any

from caserver.cli import progress
from caserver.cli.flags import CommandFailed
from caserver.cli.output import complain, counted, escaped, table
from caserver.cli.style import is_released
from caserver.client import UnexpectedResponse
from caserver.client.holder_health import partners_among_unable
from caserver.common.text.fields import ROOT_ID_SHOWN
from caserver.common.text.quoting import first_few

NEW_LEAVES = "new leaves"  # what holders wait for after a rotation
SETTLE = 7.0  # seconds; a workload agent may pause for 5 s before it lets a program load new files
STALLED_AFTER = 45  # seconds without progress after the window; a host whose server hangs follows after 36 s
OUTAGE_MAX = 90  # attempts, a second apart
_SHOWN_EVERY = 5  # seconds between two lines of progress
_PAUSE_MIN, _PAUSE_MAX = 0.25, 10.0  # seconds between two requests
# A server counts all holders for each request, so the pause grows with them. Those that need a leaf keep it busy, too.
_LEAVES_PER_SECOND, _HOLDERS_PER_SECOND = 1000, 4000
_FEW, _SOON = 100, 3  # holders, and seconds of the window, below which the next confirmation may be the last
_BAR = 20  # characters
_TOLD_MAX = 10  # holders that are named during a wait
_PARTNERS_NAMED = 3  # in a line of progress
_ASK_PARTNERS = (
    "The hosts of a partner do not report to these servers. Ask the operator of each partner whether they\n"
    "have our present trust bundle. See: caserver connect ca partner list"
)

Report = Mapping[str, Any]


def persistently(
    send: Callable[[], Report], pause: Callable[[float], None], advice: str, *, is_first: bool = False
) -> Report:
    """Send a request until a leader answers it. ``is_first``: no server has answered yet, so the address may be wrong."""
    for attempt in count(1):
        try:
            return send()
        except CommandFailed as exc:
            status = exc.__cause__.status if isinstance(exc.__cause__, UnexpectedResponse) else 0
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


class Wait:
    """One wait for holders. It knows when they have stalled, and tells the operator what it waits for."""

    def __init__(
        self, first: Report, pause: Callable[[float], None], tell: Callable[[str], None], told: set[str]
    ) -> None:
        """``told`` has the lines about single holders that were printed before; new ones are added."""
        self._pause, self._tell, self._told = pause, tell, told
        self._fewest, self._window = first["HoldersBehind"], first["ReissueSeconds"]
        self._idle, self._quiet, self._shown = 0.0, float(_SHOWN_EVERY), ""

    @property
    def has_stalled(self) -> bool:
        """Whether nothing has moved for ``STALLED_AFTER`` seconds."""
        return self._idle >= STALLED_AFTER

    def pause(self, report: Report, holders: Sequence[Report], goal: str) -> float:
        """Show the progress, and wait until the next look; return the seconds."""
        self._show(report, holders, goal)
        for each in escaped([each for each in holders if _needs_operator(each) or _is_planned(each)]):
            name = (
                each["Holder"] if _is_partner(each) and not is_released() else f"{each['Service']} on {each['Holder']}"
            )
            text = f"{name}: {each['Problem']}"
            if text not in self._told and len(self._told) < _TOLD_MAX:
                self._told.add(text)
                self._tell(
                    f"Waiting for {text}" + (f", at {each['DueAt']}." if each["DueAt"] else f"; {each['Remedy']}.")
                )
        self._pause(seconds := _until_next_look(report))
        self._quiet += seconds
        self._idle += seconds
        return seconds

    def _show(self, report: Report, holders: Sequence[Report], goal: str) -> None:
        is_due = self._quiet >= _SHOWN_EVERY
        if not is_released():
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
        has_moved: bool = report["HoldersBehind"] < self._fewest
        is_planned = is_patient and _has_plans(report)
        if has_moved or is_planned or report["ReissueSeconds"] != self._window:
            self._idle = 0.0
        self._fewest, self._window = min(self._fewest, report["HoldersBehind"]), report["ReissueSeconds"]
        return has_moved


def _until_next_look(report: Report) -> float:
    behind, window = report["HoldersBehind"], report["ReissueSeconds"]
    holders = behind + _up_to_date(report)
    leaves = behind if report.get("Step", "rotate") == "rotate" else 0
    seconds = min(1 + leaves // _LEAVES_PER_SECOND, window or _PAUSE_MAX)
    if report.get("Moving") and behind < _FEW and window <= _SOON:
        seconds = _PAUSE_MIN
    return float(min(max(seconds, holders / _HOLDERS_PER_SECOND), _PAUSE_MAX))


def _has_plans(report: Report) -> bool:
    return bool(report.get("PodSeconds") or report.get("DueSeconds"))


def _needs_operator(holder: Report) -> bool:
    reasons = {"Silent", "Ended", "NoNewLeaf", *(() if is_released() else ("PartnerFile",))}
    return bool(holder.get("IsFailing")) or holder.get("Reason") in reasons


def _is_partner(holder: Report) -> bool:
    return holder.get("Reason") in ("Partner", "PartnerFile")


def _is_planned(holder: Report) -> bool:
    """Return whether to name a holder with its time. Pods are too many, and have advice of their own."""
    return bool(holder.get("DueAt")) and holder["Reason"] != "Pod"


def _progress(report: Report, goal: str) -> str:
    parts = [f"holders behind: {report['HoldersBehind']}"]
    parts += ["an agent has yet to confirm"] if report.get("Moving") and not report["HoldersBehind"] else []
    parts += ["others are unknown"] if report["Unknown"] else []
    parts += [f"running holders move within {report['ReissueSeconds']} s"] if report["ReissueSeconds"] else []
    pods, due = report.get("PodSeconds", 0), report.get("DueSeconds", 0)
    parts += [f"the last planned move is within {ceil(due / 60)} min"] if due > pods else []
    parts += [f"pods within {ceil(pods / 60)} min"] if pods else []
    return f"Waiting for {goal}; {'; '.join(parts)}."


def _short_progress(report: Report, holders: Sequence[Report], goal: str) -> tuple[str, str]:
    """Return a line that changes only with progress, and the countdown that a terminal shows after it."""
    behind, planned = report["HoldersBehind"], max(report.get("PodSeconds", 0), report.get("DueSeconds", 0))
    if goal == NEW_LEAVES and any(map(_is_partner, holders)):
        goal = "the new root"  # a partner gets no leaves
    line = f"Waiting for {awaited(behind, holders) or 'the holders'} to get {goal}"
    is_timed = report.get("Step") == "rotate" and report["ReissueSeconds"] and not behind  # only in a revocation
    if is_timed and (unable := report.get("UnablePartners")):
        line += f"; {_partners(unable)} cannot report, so this takes a fixed time"
    line += "; others are unknown" if report["Unknown"] else ""
    line += f"; the last is planned within {ceil(planned / 60)} min" if planned else ""
    return f"{line}.", f" About {report['ReissueSeconds']} s are left." if report["ReissueSeconds"] else ""


def awaited(total: int, holders: Sequence[Report]) -> str:
    """Count the holders that are behind, and name the partners among them."""
    names = [each["Holder"].removeprefix("partner ") for each in holders if _is_partner(each)]
    parts = [counted(total - len(names), "holder")] if total > len(names) else []
    return " and ".join([*parts, _partners(names)] if names else parts)


def _partners(names: list[str]) -> str:
    return f"the partner{'s' if names[1:] else ''} {first_few(names, _PARTNERS_NAMED)}"


def _bar(report: Report) -> str:
    if not (total := _up_to_date(report) + report["HoldersBehind"]) or "Confirmed" not in report:
        return ""
    return f"[{('#' * (_BAR * _up_to_date(report) // total)).ljust(_BAR, '.')}] "


def _up_to_date(report: Report) -> int:
    return sum(report.get(each, 0) for each in ("Confirmed", "Written", "Unable"))


def with_short_ids(text: str) -> str:
    """Return a text with the beginning of each root ID, which all commands accept."""
    return re.sub(r"\b[0-9a-f]{2}(?::[0-9a-f]{2}){19}\b(?!:[0-9a-f])", lambda found: found[0][:ROOT_ID_SHOWN], text)


def counts(report: Report) -> list[str]:
    """Return a line with the holders that are up to date; none if the server does not count them."""
    if "Confirmed" not in report:
        return []
    if not is_released():
        kinds = {
            "Confirmed": "confirmed",
            "Written": "with new files but no confirmed reload",
            "Unable": f"unable to report{partners_among_unable(report)}",
        }
        parts = [f"{report[key]} {text}" for key, text in kinds.items() if report[key]]
        advice = f"\n{_ASK_PARTNERS}" if report.get("UnablePartners") else ""
        return [f"Holders of leaves: {', '.join(parts)}.{advice}"] if parts else []
    return [
        f"Holders: {report['Confirmed']} confirmed, {report['Written']} only written, {report['Unable']} unable to report."
    ]


def listed(holders: Sequence[Report], total: int, title: str) -> list[str]:
    """Return paragraphs with a table of holders, and the remedy for each reason. The texts must be escaped."""
    if not holders:
        return []
    rows = [["Service", title], *([each["Service"], each["Holder"]] for each in holders)]
    remedies = {each["Reason"]: f"{each['Problem']}; {each['Remedy']}." for each in holders if each.get("Reason")}
    if remedies:
        details = [
            ["Reason", "Last contact"],
            *([each["Reason"], each["LastContact"] or "unknown"] for each in holders),
        ]
        rows = [[*row, *more] for row, more in zip(rows, details, strict=True)]
    found = [table(rows).rstrip() + (f"\nand {total - len(holders)} more" if total > len(holders) else "")]
    return found + (["\n".join(f"{reason}: {text}" for reason, text in remedies.items())] if remedies else [])
