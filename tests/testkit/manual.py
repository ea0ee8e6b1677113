"""The commands in the manual, by section."""

from __future__ import annotations

import re

from tests.testkit.processes.cluster import ROOT

DOCS = ROOT / "caserver" / "docs"
_HEADING = re.compile(r"^##+ (.+)$", re.MULTILINE)  # a single # is the prompt of root
_BLOCK = re.compile(r"^ *```console\n(.+?)^ *```", re.MULTILINE | re.DOTALL)
_COMMAND = re.compile(r"^ *[$#] (.+?)(?: +# .*)?$", re.MULTILINE)
_PROMPTED = re.compile(r"^ *(\w*)# ((?:.*\\\n)*.+)$", re.MULTILINE)


def page(link: str) -> str:
    """Return the whole page of a link such as ``guides/restore.md#check``."""
    return (DOCS / link.partition("#")[0]).read_text()


def section(link: str) -> str:
    """Return the text at a link such as ``guides/restore.md#check``; without a heading, the top of the page."""
    anchor = link.partition("#")[2]
    parts = ["", *_HEADING.split(page(link))]
    anchors = [re.sub(r"[^\w -]", "", heading).lower().replace(" ", "-") for heading in parts[::2]]
    assert anchor in anchors, f"the manual has no {link}"
    return parts[1::2][anchors.index(anchor)]


def blocks(link: str) -> list[list[str]]:
    """Return the commands of each console block of a section, without prompts and comments."""
    return [_COMMAND.findall(block) for block in _BLOCK.findall(section(link))]


def prompted(link: str) -> list[list[tuple[str, str]]]:
    """Like ``blocks``, but return each command with the machine in its prompt, and with its continued lines."""
    return [_PROMPTED.findall(block) for block in _BLOCK.findall(section(link))]
