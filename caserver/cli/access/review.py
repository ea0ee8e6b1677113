"""``caserver operator review``: everything that gives access, the most dangerous first, and what has changed since a time."""

from __future__ import annotations

import re
import sys
import textwrap
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from http import HTTPStatus
from typing import Any

from caserver.cli.access import review_rows
from caserver.cli.access.acl import ACL
from caserver.cli.access.auth_methods import read_method
from caserver.cli.access.management import read_access
from caserver.cli.access.review_rows import LOGINS, MANAGEMENT, Row
from caserver.cli.ca.checkup import Checkup
from caserver.cli.ca.first_root import may_lack_root
from caserver.cli.calls.api import API, api_flags
from caserver.cli.frame.flags import Command, CommandFailed, Flag, Kind, Parsed, UsageError
from caserver.cli.frame.style import is_released, respelled
from caserver.cli.frame.waiting import local_time
from caserver.cli.printers.colour import Colour, paint
from caserver.cli.printers.output import complain, format_flag, server_now, with_short_remedies
from caserver.cli.printers.results import show_data
from caserver.client import UnexpectedResponse
from caserver.common.text.fields import go_duration
from caserver.common.text.times import format_time
from caserver.pki.checks import as_documents

_CA = "/v1/connect/ca"
_DESCRIPTION_MAX = 30  # characters
_WIDTH = 132  # columns
# Title, the command that ends or corrects an object, and kinds of rows; the most dangerous first.
_SECTIONS = (
    ("Management tokens", "acl token replace -delete-others", (MANAGEMENT,)),
    ("Servers", "operator raft remove-peer -id=NAME", ("server",)),
    ("Settings", "acl enable, connect ca update, connect ca jwt-issuer enable", ("mode", "configuration", "issuer")),
    ("Roots", "connect ca revoke -all", ("root",)),
    ("Partners", "connect ca partner add -replace @FILE, or remove", ("partner",)),
    ("Auth methods", "acl auth-method delete -name=NAME", ("auth-method",)),
    ("Binding rules", "acl binding-rule delete -id=ID", ("binding-rule",)),
    ("Policies", "acl policy delete -id=ID", ("policy",)),
    ("Other tokens", "acl token delete -id=ID", ("token",)),
    ("Tokens of logins", "acl token delete-logins, after the other corrections", (LOGINS,)),
    ("Join tokens", "acl host delete -id=ID", ("join-token",)),
    ("Hosts", "acl host delete -id=ID", ("host",)),
    ("Grants", "connect ca service delete NAME", ("grant",)),
    ("Denials", "connect ca allow NAME", ("denial", "bar")),  # only the record of edits names bars
)
# The same for objects that are gone, where the command of their section would not undo that.
_GONE = {
    "grant": ("Deleted grants", "connect ca service set NAME, with the former flags"),
    "denial": ("Lifted denials", "connect ca deny NAME"),
    "bar": ("Ended bars", "barred add, or revoke the host that has returned"),
}
_JOINED = ("server", LOGINS)  # kinds whose rows share a line
_KINDS = [kind for _, _, kinds in _SECTIONS for kind in kinds]


@dataclass(frozen=True, slots=True)
class _Record:
    """The cluster's record of edits, compared with the time of ``-since``."""

    since: datetime
    complete_after: datetime | None = None  # None: the cluster keeps no record
    edits: Mapping[str, str] = field(default_factory=dict)  # only those since that time

    @property
    def doubt(self) -> str:
        """Why an object without an edit may have changed; empty if it has not."""
        if self.complete_after is None:
            return "the cluster records changes only after an upgrade; see: caserver operator upgrade status"
        if restored := self.edits.get("restore/"):
            return f"a backup was RESTORED at {restored}, which may have changed anything"
        is_complete = self.complete_after < self.since
        return "" if is_complete else f"the record of changes begins at {_time(self.complete_after)}"

    def change(self, row: Row) -> tuple[str | None, str | None]:
        """Return what has happened to an object, and when. Only a complete record proves that nothing has."""
        edited = max((self.edits[each] for each in _names(row) if each in self.edits), default=None)
        is_created = f"created/{row.kind}/{row.id.lower()}" in self.edits
        if is_created or (row.created and datetime.fromisoformat(row.created) >= self.since):
            return "new", edited or row.created
        if edited:
            return "changed", edited
        return "unknown" if self.doubt or row.edits is None else "unchanged", None


def _names(row: Row) -> tuple[str, ...]:
    return () if row.edits is None else row.edits or (f"{row.kind}/{row.id}",)


def _time(instant: datetime) -> str:
    return format_time(instant.astimezone(UTC))


def _since(text: str, now: datetime) -> datetime:
    """Read ``-since``. A duration counts back from ``now``, the time of the server."""
    found = None
    with suppress(ValueError, OverflowError):
        found = datetime.fromisoformat(text.upper().replace(" UTC", "Z")).astimezone(UTC)
    with suppress(ValueError, OverflowError):
        # Days are split off, because this flag also takes more than the 292 years of a duration.
        days, rest = match.groups() if (match := re.fullmatch(r"([0-9]+)d ?(.*)", text)) else ("0", text)
        found = now - timedelta(days=int(days), seconds=abs(go_duration(rest or ("0" if match else ""))))
    if found is None:
        raise UsageError(
            f'invalid value "{text}" for -since: give a duration such as 36h or 7d, or a time such as 2026-03-01T08:00Z'
        )
    if found > now:
        raise UsageError(f"-since: {_time(found)} is in the future; the time of the server is {_time(now)}")
    return found.replace(microsecond=0)


def _read_record(api: API, since: datetime) -> _Record:
    try:
        found = api.get("Error reading the record of changes", "/v1/operator/edits")
    except CommandFailed as exc:
        if isinstance(exc.__cause__, UnexpectedResponse) and exc.__cause__.status == HTTPStatus.NOT_FOUND:
            return _Record(since)
        raise
    edits = {name: at for name, at in found["Edits"].items() if datetime.fromisoformat(at) >= since}
    return _Record(since, found["CompleteAfter"] and datetime.fromisoformat(found["CompleteAfter"]), edits)


def _readers(api: API, acl: ACL) -> dict[tuple[str, ...], Callable[[], Iterable[Row]]]:
    """Return the functions that read rows, by the kinds of their rows."""

    def get(path: str) -> Any:
        return api.get(f"Error reading {path}", path)

    def methods() -> Iterator[Row]:
        for each in get("/v1/acl/auth-methods"):
            yield review_rows.method_row(read_method(acl, each["Name"]))

    def access() -> Iterator[Row]:
        return review_rows.access_rows(*read_access(acl), own=get("/v1/acl/token/self")["AccessorID"])

    return {
        (MANAGEMENT, "token", LOGINS, "policy"): access,
        ("server",): lambda: map(review_rows.server_row, get("/v1/operator/raft/configuration")["Servers"]),
        ("mode",): lambda: [review_rows.mode_row(get("/v1/agent/self").get("DebugConfig", {}))],
        ("configuration",): lambda: [review_rows.configuration_row(get(f"{_CA}/configuration"))],
        ("issuer",): lambda: [review_rows.issuer_row(get(f"{_CA}/jwt-issuer"))],
        ("root", "denial"): lambda: review_rows.status_rows(get(f"{_CA}/status")),
        ("partner",): lambda: map(review_rows.partner_row, get(f"{_CA}/partners")["Partners"]),
        ("auth-method",): methods,
        ("binding-rule",): lambda: map(review_rows.rule_row, get("/v1/acl/binding-rules")),
        ("host", "join-token"): lambda: review_rows.host_rows(get("/v1/acl/hosts")),
        ("grant",): lambda: map(review_rows.grant_row, get(f"{_CA}/services")["Services"]),
    }


def _health(api: API) -> list[Any]:
    """Return the failures and warnings of ``doctor``."""
    return [each for each in with_short_remedies(as_documents(Checkup(api).judge(tries=True).checks)) if each["Remedy"]]


def _objects(rows: list[Row], unread: list[str], record: _Record | None) -> list[dict[str, Any]]:
    """Return the objects of the report, also those that the record names and the cluster no longer has."""
    changes = [(row, *(record.change(row) if record else (None, None))) for row in rows]
    present = {name for row in rows for name in _names(row)}
    for name, at in record.edits.items() if record else ():
        kind, _, gone = name.partition("/")
        if name not in present and kind in _KINDS and kind not in unread:
            changes.append((Row(kind, gone, ""), "gone", at))
    return [
        {
            "Kind": row.kind,
            "ID": row.id,
            "Change": change,
            "ChangedAt": at,
            "Facts": [row.facts, *row.more],
            "Description": row.description,
            "Object": row.document,
        }
        for row, change, at in sorted(changes, key=lambda each: _KINDS.index(each[0].kind))
        if not row.is_routine or change == "changed"
    ]


def _review(parsed: Parsed, environ: Mapping[str, str]) -> int:
    api, rows, record, problems = API(parsed, environ), list[Row](), None, None
    answer = api.call("Error reading the roots", "GET", f"{_CA}/roots", query={"stale": ""})
    now = server_now(answer.headers) or local_time()
    since = _since(parsed.text("since"), now) if "since" in parsed.given else None
    unread, errors = list[str](), list[str]()
    for kinds, read in _readers(api, ACL(parsed, environ, api)).items():
        try:
            rows += list(read())
        except CommandFailed as exc:
            if may_lack_root(exc) and not answer.json()["TrustDomain"]:
                raise  # no token works yet, so every other part would fail alike
            unread += kinds
            errors.append(str(exc))
    try:
        # After the objects: an edit during the review must not leave its object marked as unchanged.
        record = _read_record(api, since) if since else None
    except CommandFailed as exc:
        record = _Record(since) if since else None
        errors.append(str(exc))
    try:
        problems = _health(api)
    except CommandFailed as exc:
        errors.append(str(exc))
    report = {
        "Since": since and _time(since),
        "Doubt": record.doubt if record else "",
        "Objects": _objects(rows, unread, record),
        "Unread": unread,
        "Problems": problems,
    }
    show_data(parsed, report, lambda found: "\n".join(_lines(found)))
    for each in errors:
        complain(each)
    return int(bool(errors))


def _lines(report: Any) -> Iterator[str]:
    if not is_released():
        yield "Everything that gives access, the most dangerous first. Look for entries that you do not know."
        yield "The command beside a heading removes or corrects its entries."
        yield ""
    for line in (*_section_lines(report), *_closing_lines(report)):
        # The indentation keeps a text of the thief from looking like a row or a heading. A row keeps its words.
        text = line if line.startswith(" ") else respelled(line, sys.stdout)
        yield from textwrap.wrap(text, _WIDTH, subsequent_indent=" " * 14, break_on_hyphens=False)


def _section_lines(report: Any) -> Iterator[str]:
    empty = []
    for title, remedy, kinds in _SECTIONS:
        found = [each for each in report["Objects"] if each["Kind"] in kinds]
        shown = [*filter(_is_shown, found)]
        is_unread = any(kind in report["Unread"] for kind in kinds)
        if is_unread:
            yield from _section(f"{title}: NOT READ", remedy, shown)
        elif not found:
            empty.append(title.lower())
        else:
            gone = [each for each in shown if each["Change"] == "gone" and each["Kind"] in _GONE]
            if rest := [each for each in shown if each not in gone]:
                yield from _section(f"{title}: {len(found) - len(gone)}", remedy, rest)
            for kind, (heading, undo) in _GONE.items():
                if ended := [each for each in gone if each["Kind"] == kind]:
                    yield from _section(f"{heading}: {len(ended)}", undo, ended)
    yield from [f"{'None:' if is_released() else 'The cluster has no'} {', '.join(empty)}"] if empty else ()


def _is_shown(found: Any) -> bool:
    return bool(found["Change"] != "unchanged" or found["Kind"] == MANAGEMENT)


def _section(heading: str, remedy: str, shown: list[Any]) -> Iterator[str]:
    yield f"{heading}  (caserver {remedy})"
    if not shown or shown[0]["Kind"] not in _JOINED:
        yield from (line for each in shown for line in _object_lines(each))
        return
    for change in dict.fromkeys(each["Change"] for each in shown):
        texts = (f"{each['ID']} {each['Facts'][0]}".strip() for each in shown if each["Change"] == change)
        yield f"  {f'{change:10}' if change else ''}{'; '.join(texts)}"


def _closing_lines(report: Any) -> Iterator[str]:
    hidden = sum(not _is_shown(each) for each in report["Objects"])
    yield from _health_lines(report["Problems"])
    if report["Since"] and not is_released():
        yield f"The marks compare with {report['Since']}. Unchanged entries that are not shown: {hidden}."
        yield "The cluster does not record when a server was added, so check each server yourself."
    elif report["Since"]:
        yield f"Marks count from {report['Since']}. Unchanged and not shown: {hidden}. Servers have no times."
    if report["Doubt"]:
        yield f"Check each unknown object yourself: {report['Doubt']}"


def _object_lines(found: Any) -> Iterator[str]:
    mark = f"{found['Change']:10}" if found["Change"] else ""
    text, (facts, *more) = found["Description"], found["Facts"]
    text = text and f'"{text[:_DESCRIPTION_MAX]}{"..." * (len(text) > _DESCRIPTION_MAX)}"'
    when = f"({found['ChangedAt']})" if found["Change"] in ("changed", "gone") else ""
    yield f"  {mark}{'  '.join(filter(None, (found['ID'], facts, when, text)))}"
    yield from (f"    {' ' * len(mark)}{each}" for each in more)


def _health_lines(problems: list[Any] | None) -> Iterator[str]:
    summary = "NOT READ" if problems is None else "see below" if problems else "no problem"
    yield f"Health: {summary}  (caserver connect ca doctor)"
    for each in problems or ():
        mark = paint("WARN", Colour.WARNING) if each["IsWarning"] else paint("FAIL", Colour.BAD)
        yield f"{mark}  {each['Name']}: {each['Result']}"


COMMANDS = (
    Command(
        words="review",
        description="Show everything that an intruder may have changed. The most dangerous objects come first: management "
        "tokens, servers, settings, roots, partners, logins, policies, other tokens, hosts, grants and denials. Each "
        "heading has the command that ends or corrects its objects. The ordinary tokens of hosts are not shown. The exit code "
        "is 1 if a part cannot be read.\n\n"
        "With -since, each object is marked as new, changed, gone, unchanged or unknown. Unchanged objects are not shown, "
        "except management tokens. The times are those of the leader's clock, so allow a margin. After a restore, no object counts as "
        "unchanged. A thief who controlled the leader can have falsified the times.",
        example="caserver review -since=7d",
        flags=api_flags(
            Flag(
                "since",
                "Show the changes since a time, such as 2026-03-01T08:00Z, or in a duration, such as 36h or 7d. A time "
                "without a zone is local.",
                placeholder="time",
                kind=Kind.TEXT,
            ),
            format_flag("text", "json"),
        ),
        run=_review,
    ),
)
