"""Reads the notes of an answer, and derives their codes if a server of release 0.4.0 or older has written them.

Only the codes and values by which a command decides are derived. The patterns are frozen with those releases.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING

from caserver.common.note_codes import NoteCode
from caserver.common.notes import Note, NoteValue

if TYPE_CHECKING:
    from caserver.common.answers.ca import Coded

_IDENTITY = r"(?P<kind>host|token|service) (?:(?<=host )(?P<name>\S+) \()?(?P<id>\S+?)(?(name)\))"
_REISSUE = r"(?: Holders get new leaves within (?P<seconds>\d+) s\.)?"
_PARTNERS = r"the partners (?P<partners>.+?)(?: and \d+ more)?"
_SENTENCES = (
    (NoteCode.STOLEN, _IDENTITY),
    (NoteCode.STOLEN, r"(?P<kind>all) roots(?P<id>)(?P<name>)"),
    (NoteCode.DELETE_STOLEN, rf"Delete the {_IDENTITY}\."),
    (NoteCode.REFUSE_KEYS, r"Refuse further leaves for the present keys of the service (?P<service>.+)\."),
    (
        NoteCode.BAR_SUBJECT,
        (
            r"Block all JWTs of (?P<subject>.*?)(?: at (?P<methods>[\w-]+(?:, [\w-]+)*(?: and \d+ more)?))?, "
            r"until `caserver readmit`\.(?: Delete the tokens of logins that may be its own: (?P<tokens>\d+)\.)?"
        ),
    ),
    (NoteCode.REPLACE_ROOT, rf"Replace the root (?P<root>\S*)\.{_REISSUE}"),
    (
        NoteCode.DISTRUST_ROOT,
        (
            r"(?:Replace|Distrust) the root (?P<root>\S+), and erase its key\."
            rf"(?P<replaces_jwt_keys> Replace the keys of JWT-SVIDs\.)?{_REISSUE}"
        ),
    ),
    (NoteCode.REMOVE_ROOT, r"Remove the root (?P<root>\S+) from the trust bundle\."),
    (NoteCode.CONNECTIONS_STAY_OPEN, r"connections that are open stay open.*"),
    (NoteCode.HOST_CAN_LOG_IN, r"the token comes from a login of the host .* -host=(?P<host>\S+)"),
    (
        NoteCode.SUBJECT_CAN_LOG_IN,
        r"the token comes from a login, and its subject (?:\(none\)|(?P<subject>.*)) can log in again .*",
    ),
    (NoteCode.SUBJECT_CAN_LOG_IN, r"the token comes from a login.*"),  # release 0.3.0
    (NoteCode.BACK_UP_AFTERWARDS, r".*after the withdrawal, run: .*"),
    (
        NoteCode.RESTART_PODS,
        r"  (?P<command>kubectl .*?|# replace by hand:)(?P<workloads>(?: \S+/\S+)+)(?:  # (?P<comment>.+))?",
    ),
    (
        NoteCode.PODS_KEEP_OLD_ROOTS,
        r"pods accept the stolen leaves for up to (?P<seconds>\d+) s after the withdrawal.*",
    ),
    (NoteCode.PARTNERS_CONFIRM, rf"the servers of {_PARTNERS} confirm the withdrawal.*"),
    (NoteCode.PARTNERS_CONFIRM, r"a partner accepts the stolen leaves until it has fetched .*"),  # release 0.3.0
    (NoteCode.PARTNERS_DROP_ROOT, rf"{_PARTNERS} drop the old root within a minute after the withdrawal.*"),
    (NoteCode.NO_LIVE_LEAF, r"(?P<services>.+) has no live leaf; if you expected one, check the name"),
    (NoteCode.NAME_SHARED, r"(?P<name>\S+) is shared with (?P<owners>.+)"),
    (NoteCode.NAME_STILL_IN_USE, r"leaves of the service (?P<service>.+) may have (?P<name>\S+) until (?P<until>\S+)"),
    (NoteCode.ROTATION_BECOMES_DUE, r"The root is replaced automatically every \S+, and now because it is older\."),
    (NoteCode.NOTHING_CHANGES, r"Nothing changes\."),
    (NoteCode.REMOVE_FORMER_SECRETS, r"Round 3 .*"),
    (NoteCode.PEER_NOT_CONNECTED, r"(?P<server>\S+) is not connected: .*"),
    (NoteCode.SECRET_NOT_OPENED, r"the server goes on, but (?P<reason>.*)"),
)


def _listed(text: str) -> list[str]:
    """Split a list. An ending such as "and 3 more" stays with the last name, so the list prints as it came."""
    return text.split(", ") if text else []


_READERS: Mapping[str, Callable[[str], NoteValue]] = {  # of the values that are no texts
    "methods": _listed,
    "owners": _listed,
    "partners": _listed,
    "replaces_jwt_keys": bool,
    "seconds": lambda text: int(text) if text else None,
    "services": lambda text: [text],
    "tokens": lambda text: int(text or 0),
    "workloads": str.split,
}


def notes_of(texts: Sequence[str] | None, codes: Sequence[Coded] | None) -> list[Note]:
    """Return the notes of two parallel members: ``notes_of(plan["Steps"], plan.get("StepCodes"))``."""
    if codes is None:
        return [derived(text) for text in texts or ()]
    return [Note.received(text, coded) for text, coded in zip(texts or (), codes, strict=True)]


def note_of(text: str, coded: Coded | None) -> Note:
    """Return the note of a member with one sentence."""
    return derived(text) if coded is None else Note.received(text, coded)


def derived(text: str) -> Note:
    """Return the note for a sentence without a code."""
    for code, pattern in _SENTENCES:
        if found := re.fullmatch(pattern, text, re.DOTALL):
            values = {name: _READERS.get(name, str)(part) for name, part in found.groupdict("").items()}
            return Note(code, text, **values)
    return Note.other(text)
