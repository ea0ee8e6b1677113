"""The steps, warnings and stolen identities of a revocation, by their codes."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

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


def in_past_tense(step: Note) -> str:
    """Return the line for a step that is done."""
    root = step.value("root")[:ROOT_ID_SHOWN]
    seconds = step.value("seconds")
    reissue = f" Holders get new leaves within {seconds} s." if seconds else ""
    match step.code:
        case NoteCode.DELETE_STOLEN if step.value("name"):
            return f"Deleted the {step.value('kind')} {step.value('name')} ({step.value('id')})."
        case NoteCode.DELETE_STOLEN:
            return f"Deleted the {step.value('kind')} {step.value('id')}."
        case NoteCode.BAR_SUBJECT:
            return _barred(step)
        case NoteCode.REPLACE_ROOT:
            return f"Replaced the root {root}.{reissue}"
        case NoteCode.DISTRUST_ROOT:
            jwts = " Replaced the keys of JWT-SVIDs." if step.values.get("replaces_jwt_keys") else ""
            return f"{'Replaced' if reissue else 'Distrusted'} the root {root}, and erased its key.{jwts}{reissue}"
        case NoteCode.REMOVE_ROOT:
            return f"Removed the root {root} from the trust bundle."
    return f"Done: {step}"


def _barred(step: Note) -> str:
    text = f"Blocked all JWTs of {step.value('subject')}"
    if methods := step.names("methods"):
        text += f" at {first_few(list(methods))}"
    text += ", until `caserver readmit`."
    if tokens := step.values.get("tokens"):
        text += f" Deleted the tokens of logins that may be its own: {tokens}."
    return text
