"""The steps, warnings and stolen identities of a revocation, by their codes."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from itertools import groupby
from typing import TYPE_CHECKING

from caserver.cli.ca.plan_texts import with_short_ids
from caserver.common.former_sentences.notes import notes_of
from caserver.common.note_codes import NoteCode
from caserver.common.notes import Note
from caserver.common.text.fields import ROOT_ID_SHOWN
from caserver.common.text.quoting import first_few

if TYPE_CHECKING:
    from caserver.common.answers.revocation import RevocationStatus


def stolen_of(report: RevocationStatus) -> list[Note]:
    """Return the identities that a revocation ends."""
    return notes_of(report["Stolen"], report.get("StolenCodes"))


def warnings_of(report: RevocationStatus) -> list[Note]:
    """Return the warnings of an answer."""
    return notes_of(report["Warnings"], report.get("WarningCodes"))


def with_warnings(report: RevocationStatus, warnings: Sequence[Note]) -> RevocationStatus:
    """Return an answer with other warnings. Their codes stay parallel to their texts."""
    changed: RevocationStatus = {**report, "Warnings": list(map(str, warnings))}
    if "WarningCodes" in report:
        changed["WarningCodes"] = [note.coded for note in warnings]
    return changed


def removal(root: str) -> Note:
    """Return the last step for a root. No answer has that step if the leader takes it by itself."""
    return Note(NoteCode.REMOVE_ROOT, f"Remove the root {root} from the trust bundle.", root=root)


def planned(steps: Iterable[Note]) -> list[str]:
    """Return the lines for steps that are ahead."""
    return _lines(steps, with_short_ids, "Remove")


def done(steps: Iterable[Note]) -> list[str]:
    """Return the lines for steps that are done."""
    return _lines(steps, _in_past_tense, "Removed")


def _lines(steps: Iterable[Note], line: Callable[[Note], str], remove: str) -> list[str]:
    """Return a line for each step. The roots that leave together share one."""
    found = []
    for code, group in groupby(steps, key=lambda step: step.code):
        if code is NoteCode.REMOVE_ROOT:
            roots = [step.value("root")[:ROOT_ID_SHOWN] for step in group]
            found.append(f"{remove} the root{'s' if roots[1:] else ''} {', '.join(roots)} from the trust bundle.")
        else:
            found += map(line, group)
    return found


def _in_past_tense(step: Note) -> str:
    root = step.value("root")[:ROOT_ID_SHOWN]
    seconds = step.value("seconds")
    reissue = f" Holders get new leaves within {seconds} s." if seconds else ""
    match step.code:
        case NoteCode.DELETE_STOLEN if step.value("name"):
            return f"Deleted the {step.value('kind')} {step.value('name')} ({step.value('id')})."
        case NoteCode.DELETE_STOLEN:
            return f"Deleted the {step.value('kind')} {step.value('id')}."
        case NoteCode.REFUSE_KEYS:
            return f"Blocked the current keys of the service {step.value('service')}."
        case NoteCode.BAR_SUBJECT:
            return _barred(step)
        case NoteCode.REPLACE_ROOT:
            return f"Replaced the root {root}.{reissue}"
        case NoteCode.DISTRUST_ROOT:
            jwts = " Replaced the keys of JWT-SVIDs." if step.values.get("replaces_jwt_keys") else ""
            return f"{'Replaced' if reissue else 'Distrusted'} the root {root}, and erased its key.{jwts}{reissue}"
    return f"Done: {step}"


def _barred(step: Note) -> str:
    text = f"Blocked all JWTs of {step.value('subject')}"
    if methods := step.names("methods"):
        text += f" at {first_few(list(methods))}"
    text += ", until `caserver readmit`."
    if tokens := step.values.get("tokens"):
        text += f" Deleted the tokens of logins that may be its own: {tokens}."
    return text
