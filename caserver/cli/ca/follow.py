"""``caserver connect ca rotate -wait``: follow a rotation until the holders have confirmed it."""

from __future__ import annotations

import sys
from collections.abc import Callable
from functools import partial
from http import HTTPStatus

from caserver.cli.ca.blockers import Retry, next_line, rotation_blockers, skip_advice
from caserver.cli.ca.holders import (
    BEHIND,
    NEW_LEAVES,
    Report,
    Told,
    Wait,
    awaited_count,
    counts,
    left_out,
    listed,
    persistently,
    status_of,
    without_repeats,
)
from caserver.cli.calls.api import API
from caserver.cli.frame.flags import CommandFailed, Flag, Parsed, Takes, UsageError
from caserver.cli.frame.style import is_released
from caserver.cli.frame.waiting import pause
from caserver.cli.printers import progress
from caserver.cli.printers.colour import Colour, paint
from caserver.cli.printers.output import complain, escaped, say_now, warning
from caserver.health.holders import check_unattended, unserved

SKIP_AWAY = Flag(
    "skip-away",
    "With -wait: do not wait for holders that are away, unless their last report was a failure. They catch up when they return.",
    takes=Takes.NOTHING,
)
_ASK_PARTNERS = (
    "The hosts of a partner do not report to these servers. Ask the operator of each partner whether they\n"
    "have our present trust bundle. See: caserver connect ca partner list"
)
_GOES_ON = "The rotation goes on; see: caserver connect ca status"
_UNLOADED = (
    "A program without a confirmed reload may still use its old files. Check it with: caserver doctor -tls=HOST:PORT"
)
_FOLLOW = "Apply the remedies; no further rotation is needed. To follow the holders, run:\n  caserver connect ca status -watch"


def holders_of(
    api: API, too_old: str = "-wait needs a server of release 0.4.0; upgrade it, or leave out -wait"
) -> Report:
    """Ask a server for the holders; CommandFailed if it is too old for that."""
    try:
        report: Report = api.get("Error reading the holders", "/v1/connect/ca/holders")
    except CommandFailed as exc:
        if status_of(exc) == HTTPStatus.NOT_FOUND:
            raise CommandFailed(too_old) from exc.__cause__
        raise
    return report


def require_wait(parsed: Parsed) -> None:
    """Raise UsageError if -skip-away would have no effect."""
    if parsed.switch(SKIP_AWAY.name) and not parsed.switch("wait"):
        raise UsageError("-skip-away needs -wait")


def require_presence(parsed: Parsed, holders: Report) -> None:
    """Raise CommandFailed for -skip-away if the servers do not know who is away."""
    if parsed.switch(SKIP_AWAY.name) and "AwaitedAway" not in holders:
        raise CommandFailed("-skip-away needs release 0.5.0 on all servers. Nothing has changed.")


def wait_for_holders(parsed: Parsed, api: API, before: Report | None = None) -> Report:
    """Do -wait. ``before`` are the holders before the rotation; their blockers are printed first."""
    is_json = parsed.text("format") == "json"
    tell = complain if is_json else say_now
    skips_away = parsed.switch(SKIP_AWAY.name)
    retry = Retry(next_line("holders", parsed))  # a repeated `rotate` would replace the root again
    told = Told()
    if before and (paragraphs := rotation_blockers(escaped(before), retry, skips_away=skips_away)):
        tell("\n" + "\n\n".join(paragraphs) + "\n\n")
        told.add(escaped(before["Blockers"]["Named"]))
    with progress.shown_on(sys.stderr if is_json else sys.stdout):
        return follow(partial(holders_of, api), tell, skips_away=skips_away, retry=retry, told=told)


def follow(
    read: Callable[[], Report],
    tell: Callable[[str], None],
    pause: Callable[[float], None] = pause,
    *,
    skips_away: bool = False,
    retry: Retry | None = None,
    told: Told | None = None,
) -> Report:
    """Return the holders when none is awaited or unknown, or when they have stalled. Print the result."""
    report = persistently(read, pause, _GOES_ON)
    awaited = _awaited(report, skips_away=skips_away)
    wait = Wait(awaited, pause, tell, told or Told())
    while not wait.has_stalled and (awaited["Moving"] or not is_done(report, skips_away=skips_away)):
        wait.pause(awaited, awaited["Holders"], NEW_LEAVES)
        report = persistently(read, pause, _GOES_ON)
        awaited = _awaited(report, skips_away=skips_away)
        wait.note(awaited, is_patient=True)
    tell("\n" + "\n\n".join(_result(escaped(awaited), retry or Retry("caserver holders"))))
    return report


def is_done(report: Report, *, skips_away: bool = False) -> bool:
    """Return whether all awaited holders are known to have the active root."""
    return not (awaited_count(_awaited(report, skips_away=skips_away)) or report["Unknown"])


def _awaited(report: Report, *, skips_away: bool) -> Report:
    """Return the holders as a revocation lists them: with ``Skipped``, and without those that were cut off earlier."""
    if "Awaited" not in report:
        return report
    cut_off = _not_connected(report["CutOff"])  # a connected one can follow, so it is awaited
    names = {(holder["Service"], holder["Holder"]) for holder in cut_off["Named"]}
    holders = [
        holder
        for holder in report["Holders"]
        if not holder["IsVanished"] and (holder["Service"], holder["Holder"]) not in names
    ]
    away = report["AwaitedAway"]
    skippable = [holder for holder in holders if holder["IsSkippable"] and holder["IsBehind"]]
    vanished = max(0, min(report["Blockers"]["Vanished"], away - len(skippable)))
    found = {**report, "HoldersBehind": report["Awaited"], "Holders": holders, "CutOff": cut_off, "Vanished": vanished}
    if skips_away:
        found["Skipped"] = {"Total": away, "Vanished": vanished, "Named": skippable}
        found["Holders"] = [holder for holder in holders if holder not in skippable]
        found |= {"Vanished": 0, "AwaitedAway": 0}
    return found | {"Moving": min(report["Moving"], awaited_count(found))}


def _not_connected(group: Report) -> Report:
    others = [holder for holder in group["Named"] if holder["Presence"] != "connected"]
    return {**group, "Named": others, "Total": group["Total"] - len(group["Named"]) + len(others)}


def _result(report: Report, retry: Retry) -> list[str]:
    is_finished = not (awaited_count(report) or report["Unknown"])
    behind = [holder for holder in report["Holders"] if holder["IsBehind"] and not is_finished]
    found = _summary(report, is_finished=is_finished)
    found += listed(behind, awaited_count(report), BEHIND, vanished=report.get("Vanished", 0))
    found += [f"It is unknown who else needs the old root: {report['Unknown']}."] if report["Unknown"] else []
    found = without_repeats(found + left_out(report, ("Skipped", "CutOff")))
    found += [warning(f"{check.result}; {check.remedy}.") for check in check_unattended(report)]
    return found if is_finished else [*found, _FOLLOW, *skip_advice(report.get("AwaitedAway", 0), retry)]


def _summary(report: Report, *, is_finished: bool) -> list[str]:
    if not is_finished:
        head = "Not finished: the new root is active, but holders are behind."
    elif any(report[group]["Total"] for group in ("Skipped", "CutOff") if group in report):
        head = "Finished: only the holders below are known to be behind."
    elif is_released():
        head = "No holder is behind."
    elif report["Unable"] or report["Unattended"] or report.get("Gone") or unserved(report):
        head = "Finished: no holder is known to be behind."
    else:
        head = "Finished: all holders have the new root."
    if is_released():
        return [head, *counts(report)]
    lines = [paint(head, Colour.GOOD if is_finished else Colour.BAD), *counts(report)]
    lines += [_ASK_PARTNERS] if report.get("UnablePartners") else []
    lines += [_UNLOADED] if report["Written"] else []
    return ["\n".join(lines)]
