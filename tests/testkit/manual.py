"""The commands in the manual, by section, and the comparison of their shown output with the real one.

A test that types a page passes each command and its output to ``compare``, and ends with ``all_compared("guides/PAGE.md")``.
Values that differ in each run, such as IDs and times, need not be equal. In the manual, ``...`` stands for left-out lines,
or for the rest of a line.
"""

from __future__ import annotations

import re
import textwrap

from tests.testkit.processes.cluster import ROOT

DOCS = ROOT / "caserver" / "docs"
_HEADING = re.compile(r"^##+ (.+)$", re.MULTILINE)  # a single # is the prompt of root
_BLOCK = re.compile(r"^( *)```console\n(.+?)^ *```", re.MULTILINE | re.DOTALL)
# A command may go on in a here-document, in a loop, in quoted JSON, or after a backslash, && or |.
_COMMAND = re.compile(
    r"^(\w*)[$#] (.*<<'END'\n(?s:.*?)\nEND|.*; do\n(?s:.*?)\n *done.*|(?:.*(?:\\|&&|\|)\n)*(?:.* '[\[{]\n[^']*'.*|.+))\n",
    re.MULTILINE,
)
_FOR_PODS = re.compile(r"^## In Kubernetes\n.*?(?=^## |\Z)", re.MULTILINE | re.DOTALL)
_VARYING = {
    "UUID": r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}",
    "TIME": r"\d{4}-\d\d-\d\d(?:[T ]\d\d:\d\d(?::\d\d(?:\.\d+)?)?(?:Z| \+0000 UTC| UTC)?)?|(?<![:\w])\d\d:\d\d:\d\d(?![:\w])",
    "ID": r"\b(?:[0-9a-fA-F]{2}:){2,}[0-9a-fA-F]{2}\b|\b[0-9a-f]{8,}\b",
    "ADDRESS": r"\b\d+\.\d+\.\d+\.\d+(?::\d+)?",
    "DURATION": r"\b\d+(?:\.\d+)? ?(?:ms|[ydhms])(?: ?\d+(?:\.\d+)?[dhms])*\b|\b\d+ (?:second|minute|hour|day)s?\b",
    "SERVER": r"\bca\d\b",
    "DATA": r"(?=[\w+/=-]*\d)(?=[\w+/=-]*[A-Z])[\w+/=-]{40,}",
}
_compared: set[tuple[str, str, str]] = set()


class Typed(str):
    """A command of the manual."""

    __slots__ = ("machine", "page", "shown")
    machine: str  # the name in its prompt
    page: str
    shown: str  # its output; empty if the manual shows none


def page(link: str) -> str:
    """Return the whole page of a link such as ``guides/restore.md#check``. The repository's README is ``../../README.md``."""
    return (DOCS / link.partition("#")[0]).read_text()


def section(link: str) -> str:
    """Return the text at a link such as ``guides/restore.md#check``; without a heading, the top of the page."""
    anchor = link.partition("#")[2]
    parts = ["", *_HEADING.split(page(link))]
    anchors = [re.sub(r"[^\w -]", "", heading).lower().replace(" ", "-") for heading in parts[::2]]
    assert anchor in anchors, f"the manual has no {link}"
    return parts[1::2][anchors.index(anchor)]


def _typed(link: str, text: str) -> list[list[Typed]]:
    found = []
    for indent, block in _BLOCK.findall(text):
        _, *parts = _COMMAND.split(re.sub(rf"(?m)^{indent}", "", block))
        found.append([])
        for machine, command, shown in zip(parts[::3], parts[1::3], parts[2::3], strict=True):
            typed = Typed(command if "\n" in command else re.sub(r" +# .*", "", command))
            typed.machine, typed.page, typed.shown = machine, link.partition("#")[0], shown.strip("\n")
            found[-1].append(typed)
    return found


def steps(link: str) -> list[Typed]:
    """Return all commands of a section; for a link without ``#``, those of the whole page."""
    return [each for block in _typed(link, section(link) if "#" in link else page(link)) for each in block]


def blocks(link: str) -> list[list[Typed]]:
    """Return the commands of each console block of a section, without prompts and comments."""
    return _typed(link, section(link))


def prompted(link: str) -> list[list[tuple[str, Typed]]]:
    """Like ``blocks``, but return each command with the machine in its prompt."""
    return [[(each.machine, each) for each in block] for block in blocks(link)]


def _lines(text: str, varying: str) -> list[str]:
    if varying:
        text = re.sub(varying, "VALUE", text, flags=re.MULTILINE)
    for name, pattern in _VARYING.items():
        text = re.sub(pattern, name, text)
    return [" ".join(line.split()) for line in text.splitlines() if line.strip()]


def is_shown(shown: str, printed: str, varying: str = "") -> bool:
    """Return whether ``shown`` is a true copy of ``printed``. ``varying`` is a pattern for further values that may differ."""
    pattern = "".join(
        r"(?:.*\n)*?" if line == "..." else ".*".join(map(re.escape, line.split("..."))) + r"\n"
        for line in _lines(shown, varying)
    )
    return bool(re.fullmatch(pattern, "".join(f"{line}\n" for line in _lines(printed, varying))))


def compare(command: str, printed: str, *, varying: str = "") -> None:
    """Fail if the manual shows another output for ``command``. Any other string than a ``Typed`` has no shown output."""
    if isinstance(command, Typed) and command.shown:
        assert is_shown(command.shown, printed, varying), (
            f"{command.page} shows for `{command}`:\n{textwrap.indent(command.shown, '  ')}\n"
            f"but it has printed:\n{textwrap.indent(printed, '  ')}"
        )
        _compared.add((command.page, command, command.shown))


def shown_steps(link: str) -> list[Typed]:
    """Return the commands with a shown output. A whole page lacks its section for pods, which only a kubelet can run."""
    text = section(link) if "#" in link else _FOR_PODS.sub("", page(link))
    return [each for block in _typed(link, text) for each in block if each.shown]


def all_compared(link: str) -> None:
    """Fail if this process has not compared each output that a page or section shows.

    ``contract/project/shown_output_test.py`` looks for calls of this function, so write the link as a literal.
    """
    missing = [each for each in shown_steps(link) if (each.page, each, each.shown) not in _compared]
    assert not missing, f"{link}: the shown output of these commands was not compared: {missing}"
