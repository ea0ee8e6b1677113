"""The plan and the result of ``revoke`` as text. Each report must be escaped.

A report lacks ``Blockers``, ``Skipped``, ``Unverified`` and ``CutOff`` while a server of release 0.4.0 or older runs.
"""

from __future__ import annotations

import re

from caserver.cli.ca.blockers import Retry, revocation_blockers, ways_past
from caserver.cli.ca.holders import BEHIND, Report, awaited_count, counts, left_out, listed, named, without_repeats
from caserver.cli.ca.revoke_narrator import AT_START, is_withdrawn, with_sessions
from caserver.cli.frame.style import is_released
from caserver.cli.printers.colour import Colour, paint
from caserver.cli.printers.output import counted, warning

_UNCONFIRMED = ("Unchecked", "Written", "Unable", "HoldersBehind", "Unknown")
_RESERVATIONS = ("Behind", "Unknown", "ValidUntil", "IsRepetition")
_REPEATED = (
    "This run has revoked nothing new. The revocation that an earlier run began has this result:\n{}\n"
    "Leaves under the new root still work. If they were stolen, too, run the command once more."
)
_CUT_OFF = (
    "Repair the holders that are cut off, or stop their services: they may still have the old roots.\n"
    "Until then, their connections with honest peers may fail."
)
_UNCHECKED = (
    "For {} of the holders that are not behind, no check has seen that the program has dropped the old roots.\n"
    "A reload can succeed and load nothing. To be sure, restart each program that reads files and has no check,\n"
    "or that does not show its roots. See: caserver help stolen-host"
)
_RESTART = (
    "for {}, no check has seen that the program dropped the old root.\n"
    "         To be sure, restart such programs. See: caserver help stolen-host"
)


def plan_text(report: Report, retry: Retry, *, force: bool) -> str:
    """Return the steps of a dry run, and who would block them."""
    steps = "\n".join(f"{number}. {step}" for number, step in enumerate(report["Steps"], 1))
    found = (
        ["Nothing has changed yet. The plan:", steps] if steps else [f"Nothing is left to do for {_stolen(report)}."]
    )
    if force and report["RootIDs"]:
        found.append("With -force, holders that stay behind or unknown are cut off.")
    if "Blockers" not in report or not report["RootIDs"]:
        return "\n\n".join([*found, *_holders(report, BEHIND), *_warnings(report)])
    if not steps:
        found[0] = "Nothing has changed yet. The old roots are withdrawn, and the holders have yet to confirm that."
    found += _warnings(report)
    found += named(report["Skipped"], "Holder that is skipped")
    found += _pods(report)
    found += [f"It waits for your new file at the partner {name}; see -delivered." for name in report["Undelivered"]]
    return "\n\n".join(without_repeats(found + revocation_blockers(report, retry, force=force)))


def result_text(report: Report, postponed: list[str], retry: Retry) -> str:
    """Return the result, then the warnings that were not printed yet."""
    if report["RootIDs"]:
        colour = Colour.BAD
        details = [*_holders(report, BEHIND), *_next_steps(report, retry)]
    else:
        colour = Colour.WARNING if any(map(report.get, _RESERVATIONS)) else Colour.GOOD
        details = _holders(report, "Holder that is cut off")
        details += [_CUT_OFF] if _has_cut_off(report) else []
        details = without_repeats(details + left_out(report))
    if is_released():
        return "\n\n".join([f"\n{_headline(report)}", *counts(report), *details, *_released_reminders(report)])
    lines = [warning(text) for text in _last_warnings(report, postponed)]
    lines += ["The earlier warnings above apply, too."] if len(report["Warnings"]) > len(postponed) else []
    head = "\n".join(["", paint(_headline(report), colour), *counts(report)])
    return "\n\n".join(filter(None, [head, *details, "\n".join(lines)]))


def hold_text(report: Report, retry: Retry) -> str:
    """Return the answer to -hold."""
    if not report["RootIDs"]:
        return f"Nothing is on hold: the revocation of {_stolen(report)} has finished."
    return (
        f"The revocation of {_stolen(report)} is on hold. Services may still accept the stolen leaves.\n"
        f"To let the leader go on, run:\n{retry.adding()}"
    )


def _released_reminders(report: Report) -> list[str]:
    if report["RootIDs"]:
        return []
    found = [_UNCHECKED.format(report["Unchecked"])] if report.get("Unchecked") else []
    return found + (["The warnings above say what is left to do."] if report["Warnings"] else [])


def _last_warnings(report: Report, postponed: list[str]) -> list[str]:
    """Mention programs that read roots only at their start once, and not at all if each program has dropped the old roots."""
    if report["RootIDs"]:
        return postponed
    others = [text for text in postponed if not text.startswith(AT_START)]
    if "Unverified" in report:
        return postponed if report["Unverified"]["Total"] else others
    if unchecked := report.get("Unchecked"):
        return [*postponed, _RESTART.format(counted(unchecked, "holder"))]
    return others if _are_all_verified(report) else postponed


def _headline(report: Report) -> str:
    if report["RootIDs"] and is_withdrawn(report):
        return "Not finished: the old roots are withdrawn, but these holders may still accept the stolen leaves."
    if report["RootIDs"]:
        return "Not finished: services still accept the stolen leaves."
    return _REPEATED.format(_success(report)) if report.get("IsRepetition") else _success(report)


def _success(report: Report) -> str:
    if report["ValidUntil"]:
        return f"Revoked: {_stolen(report)}. The stolen leaves may still work until {report['ValidUntil']}."
    if _has_cut_off(report):
        return f"Revoked: {_stolen(report)}. But some holders are cut off, and may still accept the stolen leaves."
    if report["HoldersBehind"]:
        return f"Revoked: {_stolen(report)}. But the skipped holders may accept the stolen leaves until they return."
    when = "" if _are_all_verified(report) else " as soon as they have loaded the new trust bundle"
    return f"Revoked: {_stolen(report)}. Services refuse the stolen leaves{when}."


def _are_all_verified(report: Report) -> bool:
    if any(report[group]["Total"] for group in ("Unverified", "Skipped", "CutOff") if group in report):
        return False
    return bool(report.get("Confirmed")) and not any(report.get(kind) for kind in _UNCONFIRMED)


def _has_cut_off(report: Report) -> bool:
    return bool(awaited_count(report) or report["Unknown"])


def _next_steps(report: Report, retry: Retry) -> list[str]:
    if report.get("OnHold"):
        return [f"The revocation is on hold. To let the leader go on, run:\n{retry.adding()}"]
    files = report.get("Undelivered", ())
    again = retry.adding(*(f"-delivered={name}" for name in files))
    if not report.get("Finishes"):
        return [_manual_steps(report, again, retry)]
    found = [f"The last step has failed: {report['Fault']}"] if report["Fault"] else []
    if files:
        found.append(f"When these partners have the new file, run:\n{again}")
    else:
        found.append(f"After the repair, the leader goes on by itself. To watch it, run:\n{again}")
    # By now, a holder that merely takes too long blocks, too.
    return found + ways_past({**report["Blockers"], "Total": awaited_count(report) - len(files)}, retry)


def _manual_steps(report: Report, again: str, retry: Retry) -> str:
    lines = ["Repair these holders (caserver help host-problem). Then run:", again] if report["Behind"] else []
    if any(each.get("HostID") for each in report["Behind"]):
        lines += ["If one of these hosts is lost or stolen, revoke it, too:", "  caserver connect ca revoke -host=NAME"]
    if not is_released() and any(each.get("Reason") == "NoNewLeaf" for each in report["Behind"]):
        lines.append("If you fetched one of these leaves with `caserver cert` or `sign`, repeat that command first.")
    if report["Unknown"]:
        lines.append("Check that your services have new leaves, as with `caserver connect ca doctor -tls`.")
    return "\n".join(
        [*lines, "To cut off those that are left, until they have new leaves, run:", retry.adding("-force")]
    )


def _stolen(report: Report) -> str:
    text = ", ".join(report["Stolen"])
    return text if is_released() else re.sub(r" \([0-9a-f-]{36}\)", "", text)  # the first step has shown the ID


def _holders(report: Report, title: str) -> list[str]:
    """Name the holders that are behind, and were not skipped."""
    behind = [holder for holder in report["Behind"] if not holder.get("IsSkipped")]
    found = listed(behind, awaited_count(report), title, vanished=report.get("Blockers", {}).get("Vanished", 0))
    found += [f"It is unknown who else needs the old roots: {report['Unknown']}."] if report["Unknown"] else []
    return found + _pods(report)


def _pods(report: Report) -> list[str]:
    return ["\n".join(report["PodAdvice"])] if report.get("PodAdvice") else []


def _warnings(report: Report) -> list[str]:
    lines = [f"  {with_sessions(text)}" for text in report["Warnings"]]
    return ["\n".join(["Warnings:", *lines])] if lines else []
