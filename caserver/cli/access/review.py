"""``caserver review``: everything that gives access, the most dangerous first, and what has changed since a time."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from functools import partial
from http import HTTPStatus
from typing import TYPE_CHECKING, Never

from caserver.cli.access import review_rows
from caserver.cli.access.acl import ACL
from caserver.cli.access.auth_methods import read_method
from caserver.cli.access.management import read_access
from caserver.cli.access.review_printer import KINDS, Review, Reviewed, ReviewPrinter
from caserver.cli.access.review_rows import LOGINS, MANAGEMENT, Row
from caserver.cli.ca.checkup import Checkup
from caserver.cli.ca.first_root import may_lack_root
from caserver.cli.calls import routes
from caserver.cli.calls.api import API, api_flags
from caserver.cli.calls.endpoint import Endpoint
from caserver.cli.calls.retries import status_of
from caserver.cli.frame.failures import Action
from caserver.cli.frame.flags import Command, CommandFailed, Flag, Kind, Parsed, UsageError
from caserver.cli.frame.verbs import ROW_OF
from caserver.cli.frame.waiting import local_time
from caserver.cli.printers.output import complain, format_flag, server_now
from caserver.cli.printers.results import show_data
from caserver.common.text.fields import go_duration
from caserver.common.text.times import format_time
from caserver.pki.checks import CheckDocument, as_documents

if TYPE_CHECKING:
    from caserver.common.answers.ca import Roots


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
            upgrade = ROW_OF["upgrade"].released  # the JSON of both spellings has this text
            return f"the cluster records changes only after an upgrade; see: caserver {upgrade}"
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


def _read_record(api: API, since: datetime, errors: list[CommandFailed]) -> _Record:
    try:
        found = api.ask(Action("read the record of changes"), routes.GET_OPERATOR_EDITS)
    except CommandFailed as exc:
        if status_of(exc) != HTTPStatus.NOT_FOUND:  # an older server keeps no record
            errors.append(exc)
        return _Record(since)
    edits = {name: at for name, at in found["Edits"].items() if datetime.fromisoformat(at) >= since}
    return _Record(since, datetime.fromisoformat(found["CompleteAfter"]) if found["CompleteAfter"] else None, edits)


def _readers(api: API, acl: ACL) -> dict[tuple[str, ...], Callable[[], Iterable[Row]]]:
    """Return the functions that read rows, by the kinds of their rows."""

    def get[AnswerT](route: Endpoint[AnswerT, Never]) -> AnswerT:
        return api.ask(Action("read {path}", path=route.path), route)

    def methods() -> Iterator[Row]:
        for each in get(routes.GET_ACL_AUTH_METHODS):
            yield review_rows.method_row(read_method(acl, each["Name"]))

    def access() -> Iterator[Row]:
        return review_rows.access_rows(*read_access(acl), own=get(routes.GET_ACL_TOKEN_SELF)["AccessorID"])

    return {
        (MANAGEMENT, "token", LOGINS, "policy"): access,
        ("server",): lambda: map(review_rows.server_row, get(routes.GET_OPERATOR_RAFT_CONFIGURATION)["Servers"]),
        ("mode",): lambda: [review_rows.mode_row(get(routes.GET_AGENT_SELF).get("DebugConfig", {}))],
        ("configuration",): lambda: [review_rows.configuration_row(get(routes.GET_CA_CONFIGURATION))],
        ("issuer",): lambda: [review_rows.issuer_row(get(routes.GET_CA_JWT_ISSUER))],
        ("root", "denial"): lambda: review_rows.status_rows(get(routes.GET_CA_STATUS)),
        ("partner",): lambda: map(review_rows.partner_row, get(routes.GET_CA_PARTNERS)["Partners"]),
        ("auth-method",): methods,
        ("binding-rule",): lambda: map(review_rows.rule_row, get(routes.GET_ACL_BINDING_RULES)),
        ("host", "join-token"): lambda: review_rows.host_rows(get(routes.GET_ACL_HOSTS)),
        ("grant",): lambda: map(review_rows.grant_row, get(routes.GET_CA_SERVICES)["Services"]),
    }


def _objects(rows: list[Row], unread: list[str], record: _Record | None) -> list[Reviewed]:
    """Return the objects of the report, also those that the record names and the cluster no longer has."""
    changes = [(row, *(record.change(row) if record else (None, None))) for row in rows]
    present = {name for row in rows for name in _names(row)}
    for name, at in record.edits.items() if record else ():
        kind, _, gone = name.partition("/")
        if name not in present and kind in KINDS and kind not in unread:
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
        for row, change, at in sorted(changes, key=lambda each: KINDS.index(each[0].kind))
        if not row.is_routine or change == "changed"
    ]


def review(
    parsed: Parsed,
    environ: Mapping[str, str],
    *,
    look: Callable[[API], Checkup],
    is_hopeless: Callable[[CommandFailed, Roots], bool],
    printer: ReviewPrinter,
) -> int:
    """Print all that can be read, and then the errors. Only a hopeless error ends the command at once."""
    api = API(parsed, environ)
    answer = api.send(Action("read the roots"), routes.GET_CA_ROOTS, query={"stale": ""})
    now = server_now(answer.headers) or local_time()
    since = _since(parsed.text("since"), now) if "since" in parsed.given else None
    rows: list[Row] = []
    unread: list[str] = []
    errors: list[CommandFailed] = []
    for kinds, read in _readers(api, ACL(parsed, environ, api)).items():
        try:
            rows += list(read())
        except CommandFailed as exc:
            if is_hopeless(exc, routes.GET_CA_ROOTS.decode(answer)):
                raise
            unread += kinds
            errors.append(exc)
    # After the objects: an edit during the review must not leave its object marked as unchanged.
    record = _read_record(api, since, errors) if since else None
    report: Review = {
        "Since": _time(since) if since else None,
        "Doubt": record.doubt if record else "",
        "Objects": _objects(rows, unread, record),
        "Unread": unread,
        "Problems": _read_health(api, look, errors),
    }
    show_data(parsed, report, printer.text)
    for error in errors:
        complain(str(error))
    return int(bool(errors))


def _no_token_works_yet(failure: CommandFailed, roots: Roots) -> bool:
    return may_lack_root(failure) and not roots["TrustDomain"]


def _read_health(api: API, look: Callable[[API], Checkup], errors: list[CommandFailed]) -> list[CheckDocument] | None:
    """Return the failures and warnings of ``doctor``; None after an error, which is added to ``errors``."""
    try:
        checks = look(api).judge(tries=True).checks
    except CommandFailed as exc:
        errors.append(exc)
        return None
    return as_documents(check for check in checks if check.remedy)


REVIEW = Command(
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
    run=partial(review, look=Checkup, is_hopeless=_no_token_works_yet, printer=ReviewPrinter()),
)
COMMANDS = (REVIEW,)
