"""The commands in the manual, by section."""

from __future__ import annotations

import re

from tests.testkit.processes.cluster import ROOT

DOCS = ROOT / "caserver" / "docs"
_HEADING = re.compile(r"^##+ (.+)$", re.MULTILINE)  # a single # is the prompt of root
_BLOCK = re.compile(r"^ *```console\n(.+?)^ *```", re.MULTILINE | re.DOTALL)
_COMMAND = re.compile(r"^ *[$#] (.+?)(?: +# .*)?$", re.MULTILINE)


def section(link: str) -> str:
    """Return the text at a link such as ``recovery.md#failing-disks``; without a heading, the top of the page."""
    page, _, anchor = link.partition("#")
    parts = ["", *_HEADING.split((DOCS / page).read_text())]
    anchors = [re.sub(r"[^\w -]", "", heading).lower().replace(" ", "-") for heading in parts[::2]]
    assert anchor in anchors, f"the manual has no {link}"
    return parts[1::2][anchors.index(anchor)]


def blocks(link: str) -> list[list[str]]:
    """Return the commands of each console block of a section, without prompts and comments."""
    return [_COMMAND.findall(block) for block in _BLOCK.findall(section(link))]
