"""Waits for holders, and names those that are behind. ``revoke`` and ``rotate -wait`` share this."""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping, Sequence
from http import HTTPStatus
from itertools import count
from math import ceil
from typing import Any

from caserver.cli.flags import CommandFailed
from caserver.cli.output import complain, escaped, say, table
from caserver.client import UnexpectedResponse

STALLED_AFTER = 45  # seconds without progress after the window; a host whose server hangs follows after 36 s
OUTAGE_MAX = 90  # attempts, a second apart
_SHOWN_EVERY = 5  # seconds between two lines of progress
_PAUSE_MIN, _PAUSE_MAX = 0.25, 10.0  # seconds between two requests
# A server counts all holders for each request, so the pause grows with them. Those that need a leaf keep it busy, too.
_LEAVES_PER_SECOND, _HOLDERS_PER_SECOND = 1000, 4000
_FEW, _SOON = 100, 3  # holders, and seconds of the window, below which the next confirmation may be the last
_TOLD_MAX = 10  # holders that are named during a wait

Report = Mapping[str, Any]


def say_now(text: str) -> None:
    """Print a line before a wait. A pipe would otherwise hold the advice back until the end."""
    say(text)
    sys.stdout.flush()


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
        line = _progress(report, goal)
        if self._quiet >= _SHOWN_EVERY and not (_has_plans(report) and line == self._shown):
            self._quiet, self._shown = 0.0, line
            self._tell(line)
        for each in escaped([each for each in holders if _needs_operator(each) or _is_planned(each)]):
            text = f"{each['Service']} on {each['Holder']}: {each['Problem']}"
            if text not in self._told and len(self._told) < _TOLD_MAX:
                self._told.add(text)
                self._tell(
                    f"Waiting for {text}" + (f", at {each['DueAt']}." if each["DueAt"] else f"; {each['Remedy']}.")
                )
        self._pause(seconds := _until_next_look(report))
        self._quiet += seconds
        self._idle += seconds
        return seconds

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
    holders = behind + sum(report.get(each, 0) for each in ("Confirmed", "Written", "Unable"))
    leaves = behind if report.get("Step", "rotate") == "rotate" else 0
    seconds = min(1 + leaves // _LEAVES_PER_SECOND, window or _PAUSE_MAX)
    if report.get("Moving") and behind < _FEW and window <= _SOON:
        seconds = _PAUSE_MIN
    return float(min(max(seconds, holders / _HOLDERS_PER_SECOND), _PAUSE_MAX))


def _has_plans(report: Report) -> bool:
    return bool(report.get("PodSeconds") or report.get("DueSeconds"))


def _needs_operator(holder: Report) -> bool:
    return bool(holder.get("IsFailing")) or holder.get("Reason") in {"Silent", "Ended", "NoNewLeaf"}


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


def counts(report: Report) -> list[str]:
    """Return a line with the holders that are up to date; none if the server does not count them."""
    if "Confirmed" not in report:
        return []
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
