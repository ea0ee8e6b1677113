"""A note: a step, warning or effect as a sentence for people, with a code and values for programs."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Self

from caserver.common.note_codes import NoteCode
from caserver.errors import COMMANDS

if TYPE_CHECKING:
    from caserver.common.answers.ca import Coded
    from caserver.remedies import Remedy

NoteValue = str | int | bool | list[str] | None
LISTED_MAX = 100  # names in a value, so that an answer stays small in a large fleet


class Note(str):  # noqa: SLOT000 - copy and pickle need the dictionary
    """A sentence that knows its facts. Print it like any text, but decide only by ``code`` and ``values``.

    Any text that is made from a note is a plain ``str``, which mypy refuses where a note is due.
    """

    code: NoteCode
    values: Mapping[str, NoteValue]

    def __new__(cls, code: NoteCode, text: str, /, **values: NoteValue) -> Self:
        """``values`` are those that the code declares."""
        note = super().__new__(cls, text)
        note.code = code
        note.values = {name: value[:LISTED_MAX] if isinstance(value, list) else value for name, value in values.items()}
        return note

    def with_remedy(self, remedy: Remedy) -> Self:
        """Return the note with a remedy at its end. The value ``commands`` lets the command line add the user's flags."""
        commands = {COMMANDS: list(remedy.commands)} if remedy.commands else {}
        return type(self)(self.code, f"{self}; {remedy}", **self.values, **commands)

    def __reduce__(self) -> tuple[object, ...]:
        return Note, (self.code, str(self)), vars(self)

    @classmethod
    def other(cls, text: str) -> Self:
        """Return the note for a sentence whose facts are unknown."""
        return cls(NoteCode.OTHER, text)

    @classmethod
    def received(cls, text: str, coded: Coded) -> Self:
        """Return a note as a server has sent it. The code of a later release becomes ``OTHER``."""
        try:
            return cls(NoteCode(coded["Code"]), text, **coded["Values"])
        except ValueError:
            return cls.other(text)

    @property
    def coded(self) -> Coded:
        """The code and the values, as JSON has them."""
        return {"Code": self.code.value, "Values": dict(self.values)}

    @property
    def key(self) -> str:
        """A key that is equal for notes that state the same, however they are worded."""
        if self.code is NoteCode.OTHER:
            return str(self)
        return f"{self.code} {sorted(each for each in self.values.items() if each[0] != COMMANDS)}"

    def value(self, name: str) -> str:
        """Return a value as text; empty if it is absent or null."""
        found = self.values.get(name)
        return "" if found is None else str(found)

    def names(self, name: str) -> Sequence[str]:
        """Return a value that is a list; empty if it is absent."""
        found = self.values.get(name)
        return found if isinstance(found, list) else ()


NO_NOTE = Note.other("")  # false, like any empty text
# The only warning that every revocation has: no server can see or end the connections between services.
OPEN_CONNECTIONS = Note(
    NoteCode.CONNECTIONS_STAY_OPEN,
    "connections that are open stay open, and TLS sessions stay valid; to end them, replace any files with session "
    "ticket keys, and restart the services that the attacker may have called",
)


def distinct(notes: Iterable[Note]) -> tuple[Note, ...]:
    """Return the notes in their order, without those that repeat the facts of an earlier one."""
    first: dict[str, Note] = {}
    for note in notes:
        first.setdefault(note.key, note)
    return tuple(first.values())
