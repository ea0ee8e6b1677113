"""The verb ``help``: show a page of the manual, which is installed with the program, in the terminal.

The pages are Markdown. Only what they use is rendered: headings, paragraphs, lists, tables, links and fenced code.
"""

from __future__ import annotations

import os
import re
import shutil
import textwrap
from collections.abc import Mapping, Sequence
from pathlib import Path

from caserver.cli.frame.flags import Command, Kind, Parsed, UsageError
from caserver.cli.frame.verbs import ROW_OF
from caserver.cli.manual.overview import GROUPS, command_help, group_help
from caserver.cli.printers.output import say, table
from caserver.cli.printers.streams import writing_output
from caserver.common.text.fields import nearest

WIDTH_MAX = 110  # columns; longer lines are tiring to read
_INDEX = "README"  # the list of pages, which GitHub shows for the directory, too
_PAGES = Path(__file__).parents[2] / "docs"
SHIPPED = _PAGES.with_name("shipped")  # in the repository, links to deploy/ and configs/
_CODE = re.compile(r"^( *```.*?^ *```)$", re.MULTILINE | re.DOTALL)
_COMMENT = re.compile(r"^<!--.*-->\n", re.MULTILINE)  # marks a generated table
_ITEM = re.compile(r"^(?=\* |\d+\. )", re.MULTILINE)
_LINK = re.compile(r"\[([^]]+)\]\(([^)]+)\)")
_CELL_END = re.compile(r"(?<!\\)\|")

# Pages of earlier releases, and the pages that now have their subjects.
FORMER = {
    "operations": {
        "health": "doctor, the codes of /v1/status/ready, cleanups, clocks",
        "page": "the page for browsers",
        "rotate": "rotate the root",
        "roots": "chains, holders that are behind, what expires, denied services",
        "cluster": "restarts",
        "change-secret": "change the cluster secret",
        "proxies": "run the servers behind a proxy",
        "metrics": "alerts and metrics",
    },
}


def pages() -> list[str]:
    """Return the names of the pages, sorted."""
    return sorted(_files().keys() - {_INDEX})


def _files() -> dict[str, Path]:
    """Return the file of each page by its name, which is unique over all folders."""
    return {file.stem: file for file in _PAGES.rglob("*.md")}


def render(markdown: str, width: int) -> str:
    """Return a page as text for a terminal; headings are bold by overstriking, as in manual pages."""
    blocks: list[str] = []
    for number, part in enumerate(_CODE.split(_COMMENT.sub("", markdown))):
        if number % 2:  # a block of code, between its fences
            blocks.append(textwrap.indent("\n".join(part.splitlines()[1:-1]), "    "))
        else:
            blocks += [_block(each, width) for each in re.split(r"\n{2,}", part.strip("\n")) if each]
    return "\n\n".join(filter(None, blocks)) + "\n"


def _block(text: str, width: int) -> str:
    if text.startswith("#"):
        import pydoc  # noqa: PLC0415 - slow to load, and no other command needs it

        return pydoc.TextDoc().bold(_plain(text.lstrip("# ")))
    if text.startswith("!["):
        return ""  # a picture
    if text.startswith("|"):
        return _table(text, width)
    if _ITEM.match(text):
        return "\n".join(_filled(item, width, hanging=item.index(" ") + 1) for item in _ITEM.split(text) if item)
    return _filled(text, width, margin=len(text) - len(text.lstrip()))


def _filled(text: str, width: int, *, margin: int = 0, hanging: int = 0) -> str:
    return textwrap.fill(
        _plain(" ".join(text.split())),
        width,
        initial_indent=" " * margin,
        subsequent_indent=" " * (margin + hanging),
        break_long_words=False,
        break_on_hyphens=False,
    )


def _plain(text: str) -> str:
    """Return the text without Markdown's marks; a link to a page names the command that shows it."""
    return _LINK.sub(_link, text).replace("**", "").replace("`", "").replace(r"\|", "|")


def _link(match: re.Match[str]) -> str:
    text, target = match.groups()
    path, ending, _ = target.partition(".md")
    page = path.rpartition("/")[2]
    if target.startswith("http"):
        return f"{text} <{target}>"
    if not ending or text == page:
        return text
    return f"{text} (caserver help)" if page == _INDEX else f"{text} (caserver help {page})"


def _table(text: str, width: int) -> str:
    rows = [[_plain(cell.strip()) for cell in _CELL_END.split(line.strip())[1:-1]] for line in text.splitlines()]
    del rows[1]  # the line below the heading
    limits = _column_widths(rows, width)
    lines: list[Sequence[str]] = []
    for row in rows:
        cells = [
            textwrap.wrap(cell, limit, break_long_words=False, break_on_hyphens=False)
            for cell, limit in zip(row, limits, strict=True)
        ]
        height = max(map(len, cells))
        lines += [[cell[line] if line < len(cell) else "" for cell in cells] for line in range(height)]
    return table(lines).rstrip("\n")


def _column_widths(rows: Sequence[Sequence[str]], width: int) -> list[int]:
    """Return the widths of the columns; the widest ones shrink until the table fits, but no word is broken."""
    columns = list(zip(*rows, strict=True))
    widths = [max(map(len, column)) for column in columns]
    least = [max(map(len, " ".join(column).split())) for column in columns]
    while sum(widths) + 2 * (len(widths) - 1) > width and widths != least:
        _, widest = max((each, place) for place, each in enumerate(widths) if each > least[place])
        widths[widest] -= 1
    return widths


def _shipped(name: str) -> str:
    """Return a file of ``deploy/`` or ``configs/``, or the list of those below a directory."""
    walked = os.walk(SHIPPED, followlinks=True)
    files = sorted(f"{top}/{each}" for top, _, names in walked for each in names if "__pycache__" not in top)
    files = [each.removeprefix(f"{SHIPPED}/") for each in files]
    if name in files:
        return (SHIPPED / name).read_text(encoding="utf-8")
    if below := [each for each in files if each.startswith(name.rstrip("/") + "/")]:
        return "\n".join(below)
    raise UsageError(f'the package has no file "{name}"; `caserver help {name.partition("/")[0]}` lists the files')


def _markdown(name: str) -> str:
    """Return a page, or for a former page the list of its successors; UsageError for any other name."""
    if file := _files().get(name):
        return file.read_text(encoding="utf-8")
    if name in FORMER:
        rows = "".join(f"| caserver help {page} | {subjects} |\n" for page, subjects in FORMER[name].items())
        return f"The subjects of this page are now on these pages:\n\n| Command | Subjects |\n|---|---|\n{rows}"
    near = nearest(name, [*pages(), *FORMER, *ROW_OF])
    lists = "`caserver help` lists the pages, `caserver COMMAND -h` explains a command"
    hint = f'did you mean "{near}"?' if near else lists
    raise UsageError(f'there is no page "{name}"; {hint}')


def _help(parsed: Parsed, _: Mapping[str, str]) -> int:
    import pydoc  # noqa: PLC0415 - as above

    if (name := " ".join(parsed.arguments)).partition("/")[0] in ("deploy", "configs"):
        say(_shipped(name))
        return 0
    page = "-".join(parsed.arguments).lower() or _INDEX
    if page not in _files() and (name in ROW_OF or name in GROUPS):
        say(command_help(name) if name in ROW_OF else group_help(name))
        return 0
    markdown = _markdown(page)
    width = min(WIDTH_MAX, shutil.get_terminal_size().columns)
    # A pager is started only in a terminal; elsewhere the text is printed without overstriking.
    with writing_output():
        pydoc.pager(render(markdown, width))
    return 0


COMMANDS = (
    Command(
        words="help",
        usage="[PAGE|COMMAND|FILE]",
        arguments=Kind.TEXT,
        description="Show a page of the manual, the list of pages, or the help of a command. The page `commands` lists all commands. "
        "A path that begins with deploy or configs prints that example file, or lists that directory.",
        example="caserver help rotate",
        run=_help,
    ),
)
