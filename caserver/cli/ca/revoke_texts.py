"""The plan and the result of ``revoke`` as text. Each report must be escaped.

A report lacks ``Blockers``, ``Skipped``, ``Unverified`` and ``CutOff`` while a server of release 0.4.0 or older runs.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

from caserver.cli.ca.blockers import last_resort, revocation_blockers, unreached, way_past
from caserver.cli.ca.command_lines import Retry
from caserver.cli.ca.holder_texts import (
    BEHIND,
    CUT_OFF,
    NOBODY,
    HolderPrinter,
    after_progress,
    doubtful,
    left_out,
    unknown_holders,
    without_reload,
)
from caserver.cli.ca.holders import Progress, awaited_count, is_withdrawn
from caserver.cli.ca.revoke_notes import planned, stolen_of, warnings_of
from caserver.cli.ca.told import Told
from caserver.cli.printers.colour import Colour, paint
from caserver.cli.printers.output import counted, warning
from caserver.cli.printers.results import DRY_RUN_DONE
from caserver.cli.wording.causes import capitalized
from caserver.common.former_sentences.notes import notes_of
from caserver.common.note_codes import NoteCode
from caserver.common.notes import OPEN_CONNECTIONS, Note
from caserver.common.text.quoting import first_few
from caserver.health.holders import titles, unserved

if TYPE_CHECKING:
    from caserver.common.answers.revocation import RevocationStatus

_REPEATED = (
    "That is the result of an earlier run. This run has revoked nothing new: if a leaf under the new root was stolen, "
    "run the command once more."
)
_REPAIR_CUT_OFF = (
    "Repair the holders that are cut off, or stop their services: they may still have the old roots.\n"
    "Until then, their connections with honest peers may fail."
)


class RevocationPrinter:
    """Describes a revocation for people."""

    holders = HolderPrinter()

    def plan(self, report: RevocationStatus, retry: Retry, *, force: bool) -> str:
        """Return the steps of a dry run, who would block them, and the warnings."""
        found = self._steps(report)
        if force and report["RootIDs"]:
            found.append("With -force, holders that stay behind or unknown are cut off.")
        if "Blockers" not in report or not report["RootIDs"]:
            found += self._holders(report, BEHIND)
        else:
            found += left_out("It goes on without these holders:", report["Skipped"])
            found += _pods(report)
            found += [
                f"It waits for your new file at the partner {name}; see -delivered." for name in report["Undelivered"]
            ]
            found += unreached(report) + revocation_blockers(report, retry, force=force)
        found.append("\n".join(map(warning_line, warnings_of(report))))
        return "\n\n".join(self._as_dry_run(report, [*filter(None, found)]))

    def _steps(self, report: RevocationStatus) -> list[str]:
        steps = planned(notes_of(report["Steps"], report.get("StepCodes")))
        return ["\n".join(f"{number}. {step}" for number, step in enumerate(steps, 1))] if steps else []

    def _as_dry_run(self, report: RevocationStatus, paragraphs: list[str]) -> list[str]:
        if report["Steps"]:
            return ["The plan:", *paragraphs, DRY_RUN_DONE]
        return [*paragraphs, self._without_steps(report)]

    def _without_steps(self, report: RevocationStatus) -> str:
        if "Blockers" in report and report["RootIDs"]:
            return "Nothing has changed yet. The old roots are withdrawn, and the holders have yet to confirm that."
        return f"Nothing is left to do for {self._stolen(report)}."

    def result(self, report: RevocationStatus, retry: Retry, told: Told | None = None) -> str:
        """Return the holders, the advice and the warnings that were not ``told`` yet, and then the result."""
        told = told or Told()
        warnings = told.news(map(warning_line, warnings_of(report)))
        end = [] if report["RootIDs"] else _unchecked(report)
        end += self.holders.counts(report, Progress.of_revocation(report).skipped)
        end.append(paint(self._headline(report), _colour(report)))
        if report.get("IsRepetition") and not report["RootIDs"]:
            end.append(_REPEATED)
        return after_progress(self._details(report, retry, told), [*warnings, *end])

    def hold(self, report: RevocationStatus, retry: Retry) -> str:
        """Return the answer to -hold."""
        if not report["RootIDs"]:
            return f"Nothing is on hold: the revocation of {self._stolen(report)} has finished."
        return (
            f"The revocation of {self._stolen(report)} is on hold. Services may still accept the stolen leaves.\n"
            f"To let the leader go on, run:\n{retry.adding()}"
        )

    def interrupted(self, retry: Retry, hold: str, *, force: bool) -> str:
        """Return the last words of a command that has watched the leader. ``hold`` is the command line for a hold."""
        if force:
            again = f"But -force is not stored, so the leader waits for the blockers. To force again, run:\n{retry.adding('-force')}"
        else:
            again = f"To watch it again, run:\n{retry.adding()}"
        return f"The revocation continues on the servers.\n{again}\nTo put it on hold, run:\n  {hold}"

    def _details(self, report: RevocationStatus, retry: Retry, told: Told) -> list[str]:
        if report["RootIDs"]:
            return told.news([*self._holders(report, BEHIND, told), *self._next_steps(report, retry)])
        found = self._holders(report, CUT_OFF)
        if _has_cut_off(report):
            found.append(_REPAIR_CUT_OFF)
        others = report.get("Skipped"), report.get("CutOff"), report.get("Unverified")
        return found + self.holders.left_behind("These holders may still trust the old root:", *others, told)

    def _headline(self, report: RevocationStatus) -> str:
        if report["RootIDs"] and is_withdrawn(report):
            return "Not finished: the old roots are withdrawn, but these holders may still accept the stolen leaves."
        if report["RootIDs"]:
            return "Not finished: services still accept the stolen leaves."
        return " ".join([f"Revoked: {self._stolen(report)}.", *_limits(report)])

    def _next_steps(self, report: RevocationStatus, retry: Retry) -> list[str]:
        if report.get("OnHold"):
            return [f"The revocation is on hold. To let the leader go on, run:\n{retry.adding()}"]
        files = report.get("Undelivered", ())
        again = retry.adding(*(f"-delivered={name}" for name in files))
        if not report.get("Finishes"):
            return self._manual_steps(report, again, retry)
        found = [f"The last step has failed: {report['Fault']}"] if report["Fault"] else []
        if files:
            found.append(f"When these partners have the new file, run:\n{again}")
        # By now, a holder that merely takes too long blocks, too.
        blockers = report["Blockers"]
        others = awaited_count(report) - len(files) - blockers["Skippable"]
        if not files and (others > 0 or blockers["Unknown"] or not blockers["Skippable"]):
            found.append(f"After the repair, the leader goes on by itself. To watch it, run:\n{again}")
        return found + way_past(blockers, retry) + last_resort(others, retry, has_unknown=bool(blockers["Unknown"]))

    def _manual_steps(self, report: RevocationStatus, again: str, retry: Retry) -> list[str]:
        lines = ["Repair these holders (caserver help host-problem). Then run:", again] if report["Behind"] else []
        if any(holder.get("HostID") for holder in report["Behind"]):
            lines.append("If one of these hosts is lost or stolen, give its name to `caserver revoke -host`, too.")
        if any(holder.get("Reason") == "NoNewLeaf" for holder in report["Behind"]):
            lines.append(
                "If you fetched one of these leaves with `caserver cert` or `sign`, repeat that command first."
            )
        if report["Unknown"]:
            lines.append("Check that your services have new leaves, as with `caserver doctor -tls`.")
        force = f"To cut off those that are left, until they have new leaves, run:\n{retry.adding('-force')}"
        return ["\n".join(lines), force] if lines else [force]

    def _stolen(self, report: RevocationStatus) -> str:
        return ", ".join(map(_without_id, stolen_of(report)))

    def _holders(self, report: RevocationStatus, title: str, told: Told | None = None) -> list[str]:
        """Name the holders that are behind, and were not skipped."""
        vanished = report["Blockers"]["Vanished"] if "Blockers" in report else 0
        behind = [holder for holder in report["Behind"] if not holder.get("IsSkipped")]
        found = self.holders.listed(behind, awaited_count(report), title, vanished=vanished, told=told)
        found += unknown_holders(report["Unknown"], "the old roots")
        return found + _pods(report)


def warning_line(note: Note) -> str:
    """Return the line of a warning. Older servers leave TLS sessions out of theirs on open connections."""
    return warning(OPEN_CONNECTIONS if note.code is NoteCode.CONNECTIONS_STAY_OPEN else note)


def _limits(report: RevocationStatus) -> list[str]:
    """Return the sentences that say who may still accept the stolen leaves."""
    found = [f"The stolen leaves may still work until {report['ValidUntil']}."] if report["ValidUntil"] else []
    for clause in _exceptions(report):
        found.append(f"{capitalized(clause)}." if found else f"But {clause}.")
    when = "" if _are_all_verified(report) else " as soon as they have loaded the new trust bundle"
    return found or [f"Services refuse the stolen leaves{when}."]


def _exceptions(report: RevocationStatus) -> Iterator[str]:
    """Yield a clause for each kind of holder that the revocation may not have reached."""
    if not report["ValidUntil"]:
        if _has_cut_off(report):
            yield "some holders are cut off, and may still accept the stolen leaves"
        elif report["HoldersBehind"]:
            yield "the skipped holders may accept the stolen leaves until they return"
    if holders := without_reload(report):
        yield f"nothing shows that these programs reload, so they may still accept the stolen leaves: {titles(holders)}"
    if holders := unserved(report):
        yield f"an agent or signer has stopped serving these programs, so they may accept the stolen leaves if they still run: {titles(holders)}"
    if holders := [holder for holder in doubtful(report.get("Unverified")) if holder["Reason"] == "PodsUnseen"]:
        yield f"the signer cannot see the pods of these Secrets, so one with an old copy may accept the stolen leaves: {titles(holders)}"
    if lost := next((note for note in reversed(warnings_of(report)) if note.code is NoteCode.HOSTS_LOST), None):
        yield f"the hosts that a restore has lost are cut off, unless they have joined again: {first_few([*lost.names('hosts')])}"


def _unchecked(report: RevocationStatus) -> list[str]:
    """Return a line with the other unverified holders; none if there is none."""
    listed = doubtful(report.get("Unverified"))
    others = [holder for holder in report.get("Unverified", NOBODY)["Named"] if holder not in listed]
    if not (total := _unverified(report) - len(listed)):
        return []
    return [
        f"No check has seen that the old root is gone in {titles(others, total) if others else counted(total, 'holder')}."
    ]


def _without_id(stolen: Note) -> str:
    """Name a host by its name alone; the first step has shown its ID."""
    return f"{stolen.value('kind')} {stolen.value('name')}" if stolen.value("name") else stolen


def _colour(report: RevocationStatus) -> Colour:
    if report["RootIDs"]:
        return Colour.BAD
    has_doubts = report["Behind"] or report["Unknown"] or report["ValidUntil"] or _unverified(report)
    return Colour.WARNING if has_doubts or report.get("IsRepetition") else Colour.GOOD


def _unverified(report: RevocationStatus) -> int:
    """Count the holders in whose programs nobody has seen that the old roots are gone."""
    return report["Unverified"]["Total"] if "Unverified" in report else report.get("Unchecked", 0)


def _are_all_verified(report: RevocationStatus) -> bool:
    groups = report.get("Unverified"), report.get("Skipped"), report.get("CutOff")
    if any(group["Total"] for group in groups if group) or report["HoldersBehind"] or report["Unknown"]:
        return False
    return bool(report.get("Confirmed")) and not (
        report.get("Unchecked") or report.get("Written") or report.get("Unable")
    )


def _has_cut_off(report: RevocationStatus) -> bool:
    return bool(awaited_count(report) or report["Unknown"])


def _pods(report: RevocationStatus) -> list[str]:
    return ["\n".join(report["PodAdvice"])] if report.get("PodAdvice") else []
