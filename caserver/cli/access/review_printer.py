"""The report of ``caserver review``, and its text."""

from __future__ import annotations

import textwrap
from collections.abc import Iterator
from typing import TypedDict

from caserver.cli.access.review_rows import LOGINS, MANAGEMENT
from caserver.cli.printers.colour import Colour, paint
from caserver.pki.checks import CheckDocument

_DESCRIPTION_MAX = 30  # characters
_WIDTH = 132  # columns
# Title, the command that ends or corrects an object, and kinds of rows; the most dangerous first.
_SECTIONS = (
    ("Management tokens", "caserver tokens replace -delete-others", (MANAGEMENT,)),
    ("Servers", "caserver cluster remove", ("server",)),
    (
        "Settings",
        "caserver acl enable, caserver config set, caserver jwt-issuer enable",
        ("mode", "configuration", "issuer"),
    ),
    ("Roots", "caserver revoke -all", ("root",)),
    ("Partners", "caserver partners add -replace, or remove", ("partner",)),
    ("Auth methods", "caserver auth-methods delete", ("auth-method",)),
    ("Binding rules", "caserver binding-rules delete", ("binding-rule",)),
    ("Policies", "caserver policies delete -id", ("policy",)),
    ("Other tokens", "caserver tokens delete", ("token",)),
    ("Tokens of logins", "caserver tokens delete-logins, after the other corrections", (LOGINS,)),
    ("Join tokens", "caserver hosts delete", ("join-token",)),
    ("Hosts", "caserver hosts delete", ("host",)),
    ("Grants", "caserver services unset", ("grant",)),
    ("Denials", "caserver services allow", ("denial", "bar")),  # only the record of edits names bars
)
# The same for objects that are gone, where the command of their section would not undo that.
_GONE = {
    "grant": ("Deleted grants", "caserver services set, with the former flags"),
    "denial": ("Lifted denials", "caserver services deny"),
    "bar": ("Ended bars", "caserver barred add, with -method or -host-name; or revoke the host that has returned"),
}
_JOINED = ("server", LOGINS)  # kinds whose rows share a line
KINDS = [kind for _, _, kinds in _SECTIONS for kind in kinds]


class Reviewed(TypedDict):
    """One object that gives access."""

    Kind: str
    ID: str
    Change: str | None
    ChangedAt: str | None
    Facts: list[str]
    Description: str
    Object: object


class Review(TypedDict):
    """The whole report."""

    Since: str | None
    Doubt: str
    Objects: list[Reviewed]
    Unread: list[str]
    Problems: list[CheckDocument] | None


class ReviewPrinter:
    """Words a report for people."""

    def text(self, report: Review) -> str:
        """Return the report. The indentation keeps a text of the thief from looking like a row or a heading."""
        wrapper = textwrap.TextWrapper(_WIDTH, subsequent_indent=" " * 14, break_on_hyphens=False)
        lines = [part for line in self._lines(report) for part in wrapper.wrap(line)]
        return "\n".join([*self._introduction(), *lines])

    def _lines(self, report: Review) -> Iterator[str]:
        yield from _section_lines(report)
        present = {*report["Unread"], *(found["Kind"] for found in report["Objects"])}
        if empty := [title.lower() for title, _, kinds in _SECTIONS if present.isdisjoint(kinds)]:
            yield self._absent(", ".join(empty))
        yield from _health_lines(report["Problems"])
        if report["Since"]:
            yield from self._marks(report["Since"], sum(not _is_shown(found) for found in report["Objects"]))
        if report["Doubt"]:
            yield f"Check each unknown object yourself: {report['Doubt']}"

    def _introduction(self) -> list[str]:
        return [
            "Everything that gives access, the most dangerous first. Look for entries that you do not know.",
            "The command beside a heading removes or corrects its entries.",
            "",
        ]

    def _absent(self, titles: str) -> str:
        return f"The cluster has no {titles}"

    def _marks(self, since: str, hidden: int) -> list[str]:
        return [
            f"The marks compare with {since}. Unchanged entries that are not shown: {hidden}.",
            "The cluster does not record when a server was added, so check each server yourself.",
        ]


def _section_lines(report: Review) -> Iterator[str]:
    for title, remedy, kinds in _SECTIONS:
        found = [each for each in report["Objects"] if each["Kind"] in kinds]
        shown = [*filter(_is_shown, found)]
        is_unread = any(kind in report["Unread"] for kind in kinds)
        if is_unread:
            yield from _section(f"{title}: NOT READ", remedy, shown)
        else:
            gone = [each for each in shown if each["Change"] == "gone" and each["Kind"] in _GONE]
            if rest := [each for each in shown if each not in gone]:
                yield from _section(f"{title}: {len(found) - len(gone)}", remedy, rest)
            for kind, (heading, undo) in _GONE.items():
                if ended := [each for each in gone if each["Kind"] == kind]:
                    yield from _section(f"{heading}: {len(ended)}", undo, ended)


def _is_shown(found: Reviewed) -> bool:
    return found["Change"] != "unchanged" or found["Kind"] == MANAGEMENT


def _section(heading: str, remedy: str, shown: list[Reviewed]) -> Iterator[str]:
    yield f"{heading}  ({remedy})"
    if not shown or shown[0]["Kind"] not in _JOINED:
        yield from (line for each in shown for line in _object_lines(each))
        return
    for change in dict.fromkeys(each["Change"] for each in shown):
        texts = (f"{each['ID']} {each['Facts'][0]}".strip() for each in shown if each["Change"] == change)
        yield f"  {f'{change:10}' if change else ''}{'; '.join(texts)}"


def _object_lines(found: Reviewed) -> Iterator[str]:
    mark = f"{found['Change']:10}" if found["Change"] else ""
    text, (facts, *more) = found["Description"], found["Facts"]
    text = text and f'"{text[:_DESCRIPTION_MAX]}{"..." * (len(text) > _DESCRIPTION_MAX)}"'
    when = f"({found['ChangedAt']})" if found["Change"] in ("changed", "gone") else ""
    yield f"  {mark}{'  '.join(filter(None, (found['ID'], facts, when, text)))}"
    yield from (f"    {' ' * len(mark)}{each}" for each in more)


def _health_lines(problems: list[CheckDocument] | None) -> Iterator[str]:
    summary = "NOT READ" if problems is None else "see below" if problems else "no problem"
    yield f"Health: {summary}  (caserver doctor)"
    for each in problems or ():
        mark = paint("WARN", Colour.WARNING) if each["IsWarning"] else paint("FAIL", Colour.BAD)
        yield f"{mark}  {each['Name']}: {each['Result']}"
