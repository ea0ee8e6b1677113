"""References to commands and variables in messages. The printer decides how they are spelled.

A reference is a mark in a text, so it also fits into a constant. A mark contains a random number of this process, so a value
of a user cannot contain one. Printing, tables, ``as_json``, help and the text of a failure resolve the marks.
Call ``resolved`` before a text is measured, wrapped or cut, or goes anywhere else.
"""

from __future__ import annotations

import os
import re
import sys
from typing import TextIO

from caserver.cli.wording.causes import QUOTED
from caserver.cli.wording.printer import printer
from caserver.commands import ROWS, names_in_messages, spellings

_KEY = str(int.from_bytes(os.urandom(8)))
_PLACES = {row.name: place for place, row in enumerate(ROWS)}
_VARIABLES = (
    "CACERT",
    "CAPATH",
    "CLIENT_CERT",
    "CLIENT_KEY",
    "HTTP_ADDR",
    "HTTP_AUTH",
    "HTTP_SSL",
    "HTTP_SSL_VERIFY",
    "HTTP_TOKEN",
    "HTTP_TOKEN_FILE",
    "TLS_SERVER_NAME",
)
_VARIABLE = f"CONSUL_({'|'.join(_VARIABLES)})"


def command_name(name: str, *, last_words: int = 0) -> str:
    """Refer to a command, with "caserver" in front; KeyError if no row has that name.

    ``last_words`` is for a released message that has only so many words of the command, as in "give it to `partner add`".
    """
    return f"<{_KEY}#{_PLACES[name]}#{last_words}>"


def variable_name(ending: str) -> str:
    """Refer to the variable that has CASERVER_ or CONSUL_ before ``ending``; ValueError if there is none."""
    return f"<{_KEY}#{_VARIABLES.index(ending)}>"


def translated(sentence: str, *values: str) -> str:
    """Return a sentence from outside ``cli``, with references for its commands. ``values`` and quoted texts stay."""
    names = names_in_messages()
    present = [words for words in names if words in sentence]  # the pattern for all takes long to compile
    if not present:
        return sentence

    def reference(found: re.Match[str]) -> str:
        whole, last = found.groups()
        if whole:
            return command_name(names[whole])
        return command_name(names[last], last_words=len(last.split())) if last else found[0]

    # Any other value is safe, and a short one could match the beginning of a command.
    look_alikes = [re.escape(value) for value in values if re.search(spellings(present), value)]
    command = rf"(?<![\w/.-])(?:{spellings(present)})(?![\w/-]|\.\w)"  # not as a part of a path
    return re.sub("|".join([QUOTED, *look_alikes, command]), reference, sentence)


def translated_remedy(remedy: str) -> str:
    """Return the remedy of a ``ClientError`` or a ``Fault``, with references for its variables, too."""
    return translated(re.sub(rf"\b{_VARIABLE}\b", lambda found: variable_name(found[1]), remedy))


def resolved(text: str, stream: TextIO | None = None) -> str:
    """Return a text with the words of its references, as they fit ``stream``: by default standard output."""
    if _KEY not in text:
        return text

    def words(mark: re.Match[str]) -> str:
        if mark[2] is None:
            return printer().variable(_VARIABLES[int(mark[1])], stream or sys.stdout)
        row = ROWS[int(mark[1])]
        released = f"caserver {row.released or row.name}".split()[-int(mark[2]) :]
        return printer().command(row.name, " ".join(released), stream or sys.stdout)

    return re.sub(rf"<{_KEY}#(\d+)(?:#(\d+))?>", words, text)
