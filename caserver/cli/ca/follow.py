"""``caserver connect ca rotate -wait``: follow a rotation until the holders have confirmed it."""

from __future__ import annotations

from collections.abc import Callable
from http import HTTPStatus

from caserver.cli.api import API
from caserver.cli.ca.holders import NEW_LEAVES, Report, Wait, counts, listed, persistently
from caserver.cli.colour import Colour, paint
from caserver.cli.flags import CommandFailed
from caserver.cli.output import escaped, warning
from caserver.cli.style import is_released
from caserver.cli.waiting import pause
from caserver.client import UnexpectedResponse
from caserver.client.holder_health import check_unattended

_GOES_ON = "The rotation goes on; see: caserver connect ca status"
_UNLOADED = (
    "A program without a confirmed reload may still use its old files. Check it with: caserver doctor -tls=HOST:PORT"
)
_FOLLOW = "Apply the remedies; no further rotation is needed. To follow the holders, run:\n  caserver connect ca status -watch"


def holders_of(api: API) -> Report:
    """Ask a server for the holders; CommandFailed if it is too old for that."""
    try:
        report: Report = api.get("Error reading the holders", "/v1/connect/ca/holders")
    except CommandFailed as exc:
        if isinstance(exc.__cause__, UnexpectedResponse) and exc.__cause__.status == HTTPStatus.NOT_FOUND:
            raise CommandFailed(
                "-wait needs a server of release 0.4.0; upgrade it, or leave out -wait"
            ) from exc.__cause__
        raise
    return report


def follow(read: Callable[[], Report], tell: Callable[[str], None], pause: Callable[[float], None] = pause) -> Report:
    """Return the holders when none is behind or unknown, or when they have stalled. Print the result."""
    report = persistently(read, pause, _GOES_ON)
    wait = Wait(report, pause, tell, set())
    while not wait.has_stalled and (report["Moving"] or not is_done(report)):
        wait.pause(report, report["Holders"], NEW_LEAVES)
        wait.note(report := persistently(read, pause, _GOES_ON), is_patient=True)
    shown = escaped(report)
    behind = listed(
        [each for each in shown["Holders"] if each["IsBehind"]], shown["HoldersBehind"], "Holder that is behind"
    )
    unknown = [f"It is unknown who else needs the old root: {shown['Unknown']}."] if shown["Unknown"] else []
    warnings = [warning(f"{each.result}; {each.remedy}.") for each in check_unattended(shown)]
    head = (
        "No holder is behind." if is_done(report) else "Not finished: the new root is active, but holders are behind."
    )
    after = [] if is_done(report) else [_FOLLOW]
    summary = [head, *counts(shown)]
    if not is_released():
        if is_done(report):
            is_unsure = report["Unable"] or report["Unattended"]
            head = f"Finished: {'no holder is known to be behind' if is_unsure else 'all holders have the new root'}."
        unloaded = [_UNLOADED] if report["Written"] else []
        summary = ["\n".join([paint(head, Colour.GOOD if is_done(report) else Colour.BAD), *counts(shown), *unloaded])]
    tell("\n" + "\n\n".join([*summary, *behind, *unknown, *warnings, *after]))
    return report


def is_done(report: Report) -> bool:
    """Return whether all holders are known to have the active root."""
    return not (report["HoldersBehind"] or report["Unknown"])
