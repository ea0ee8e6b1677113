"""Finds the long spellings of commands in a text. No message and no page of the manual may name one."""

import re

from caserver.commands import RENAMED


def _names() -> dict[str, str]:
    """Return ``RENAMED``, and the names for the last words of long spellings, as in "give it to `partner add`"."""
    names: dict[str, list[str]] = {}
    for released, name in RENAMED.items():
        for ending in (released.split(" ", count)[-1] for count in range(1, released.count(" ") + 1)):
            names.setdefault(ending, []).append(name)
    endings = {
        ending: name
        for ending, (name, *others) in names.items()
        if re.search("[ -]", ending) and not others and not name.endswith(ending)
    }
    return endings | dict(RENAMED)


_NAMES = _names()
_LONGEST_FIRST = sorted(_NAMES, key=len, reverse=True)
_WHOLE = "|".join(each for each in _LONGEST_FIRST if each in RENAMED)
# Words that may be ordinary English count only after "caserver" or a backtick.
_ALONE = "|".join(each for each in _LONGEST_FIRST if each in RENAMED and each.count(" ") > 1)
_QUOTED = "|".join(each for each in _LONGEST_FIRST if re.search("[ -]", each))
_SPELLING = re.compile(rf"(?<![\w-])(?:caserver ({_WHOLE})|({_ALONE}|(?<=`)(?:{_QUOTED})))(?![\w-])")


def with_short_names(text: str) -> str:
    """Return a text with each long spelling of a command replaced by its name."""
    return _SPELLING.sub(lambda found: f"caserver {_NAMES[found[1] or found[2]]}", text)
