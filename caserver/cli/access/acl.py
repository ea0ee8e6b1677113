"""What all commands about tokens, policies, logins and hosts share."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping, Sequence
from copy import copy
from datetime import datetime
from http import HTTPStatus
from pathlib import Path
from typing import NamedTuple, Never, cast

from caserver.cli.access.texts import AccessPrinter
from caserver.cli.calls import routes
from caserver.cli.calls.api import API, CallFailed, api_flags
from caserver.cli.calls.endpoint import Endpoint
from caserver.cli.calls.retries import status_of
from caserver.cli.frame.failures import Action, ActionFailed, Phrase, worded
from caserver.cli.frame.flags import Command, CommandFailed, Flag, Kind, Parsed, Subject, Takes
from caserver.cli.printers.lists import Listing, show_list
from caserver.cli.printers.output import complain, escaped, format_flag, server_now
from caserver.cli.printers.results import show_data, with_result
from caserver.client import Answer
from caserver.common.text.text_files import Unreadable, read_text
from caserver.errors import ErrorCode

_UUID_LENGTH = 36
ID_MISSING = Phrase("The flag -id is missing")
NAME_MISSING = Phrase("The flag -name is missing")


class Collection(NamedTuple):
    """The objects of one kind."""

    noun: str
    command: str  # lists them
    delete: Endpoint[bool, Never]
    action: type[Action] = Action  # of a deletion


class ACL:
    """Calls to ``/v1/acl``, and the output of one command."""

    def __init__(self, parsed: Parsed, environ: Mapping[str, str], api: API | None = None) -> None:
        """``api`` is for a command that has one already; they then share a connection."""
        self.parsed = parsed
        self.environ = environ
        self._api = api or API(parsed, environ)
        self._answer: Answer | None = None

    @property
    def now(self) -> datetime | None:
        """The time of the latest answer, by the clock of the server."""
        return server_now(self._answer.headers) if self._answer else None

    def datacenter(self) -> str:
        """Return the datacenter of the servers; empty if they do not tell, like Consul."""
        return self._api.send(Action("read the datacenter"), routes.GET_CA_ROOTS).headers.get(
            "X-Caserver-Datacenter", ""
        )

    def ask[AnswerT, BodyT](
        self,
        action: Phrase,
        route: Endpoint[AnswerT, BodyT],
        *,
        body: BodyT | None = None,
        query: Mapping[str, str] | None = None,
    ) -> AnswerT:
        """Like ``API.ask``, but keep the time of the answer."""
        self._answer = self._api.send(action, route, body=body, query=query)
        return route.decode(self._answer)

    def read[AnswerT](self, kind: str, route: Endpoint[AnswerT, Never], name: str, *, by: str) -> AnswerT:
        """Return the object of a kind, such as ``auth method``; ``by`` says whether ``name`` is its ID or name."""
        try:
            return self.ask(Action('read {kind} "{name}"', kind=kind, name=name), route.of(name))
        except CallFailed as exc:
            if status_of(exc) == HTTPStatus.NOT_FOUND:
                raise CommandFailed(f'{kind.capitalize()} not found with {by} "{name}"') from exc
            raise

    def is_missing(self, route: Endpoint[object, Never]) -> bool:
        """Whether the servers lack an object. After any other failure, the deletion reports the reason."""
        try:
            self.ask(Action("read {path}", path=route.path), route)
        except CallFailed as exc:
            return status_of(exc) == HTTPStatus.NOT_FOUND or exc.cause.code is ErrorCode.UNKNOWN_TOKEN
        return False

    def delete(
        self,
        kind: Collection,
        name: str,
        printer: AccessPrinter,
        *,
        is_missing: bool,
        query: Mapping[str, str] | None = None,
        notes: Sequence[str] = (),
    ) -> None:
        """Delete an object by its ID or name. A missing object is only a warning, because scripts repeat a deletion."""
        self.ask(kind.action('delete {kind} "{name}"', kind=kind.noun, name=name), kind.delete.of(name), query=query)
        if is_missing:
            listing = f"caserver {kind.command}"
            complain(f'Warning: there is no {kind.noun} "{name}", so nothing was deleted; check it with `{listing}`')
        for note in notes:
            complain(f"Note: {note}")
        if not is_missing or self.parsed.text("format") == "json":
            text = printer.deleted(kind.noun, name, self.parsed.text("name"))
            show_data(self.parsed, {"ID": name, "Deleted": not is_missing}, lambda _: text)

    def show[AnswerT](
        self, document: AnswerT, as_text: Callable[[AnswerT, bool], str], *, done: str = "", was_first: bool = False
    ) -> None:
        """Print a document; text output also has the result ``done``. ``as_text`` also gets the flag -meta.

        The released spelling prints the result only if it ``was_first`` there.
        """

        def text(found: AnswerT) -> str:
            details = as_text(found, self.parsed.switch("meta")) + "\n"
            return with_result(details, escaped(done), was_first=was_first) if done else details

        show_data(self.parsed, document, text)

    def show_list[AnswerT](
        self, items: AnswerT, long: Callable[[AnswerT, bool], str], short: Callable[[AnswerT], Listing]
    ) -> None:
        """Print a list; see ``lists.show_list``."""
        show_list(self.parsed, items, lambda found: long(found, self.parsed.switch("meta")) + "\n", short)


def full_id(action: Phrase, kind: Collection, given: str, read_ids: Callable[[], Iterable[str]]) -> str:
    """Return the ID that begins with ``given``; ActionFailed unless there is exactly one."""
    if not given:  # perhaps an empty variable of a script; every ID begins with it
        raise ActionFailed(action, f"the {kind.noun} ID is empty; give the ID, or a unique prefix")
    if len(given) == _UUID_LENGTH:
        return given
    found = [known for known in read_ids() if known.startswith(given)]
    if not found:
        raise ActionFailed(action, f"No such {kind.noun} ID with prefix: {given}")
    if len(found) > 1:
        raise ActionFailed(action, f"Partial {kind.noun} ID is not unique")
    return found[0]


def as_body[AnswerT, BodyT](_route: Endpoint[AnswerT, BodyT], known: AnswerT) -> BodyT:
    """Return an object that was read as the start of its update, so that members of later releases stay.

    The server ignores the members that only it may set.
    """
    return cast("BodyT", copy(known))


def required(parsed: Parsed, *names: str) -> list[str]:
    """Return the values of flags; CommandFailed if one is missing."""
    for name in names:
        if not parsed.text(name):
            raise CommandFailed(Phrase("The flag -{flag} is missing", flag=name))
    return [parsed.text(name) for name in names]


def contents(given: str, what: str = "rules") -> str:
    """Return the text itself, of a file (``@FILE``) or of standard input (``-``)."""
    if given != "-" and not given.startswith("@"):
        return given
    try:
        return read_text(None if given == "-" else Path(given[1:]))
    except Unreadable as exc:
        raise CommandFailed(Phrase("Cannot load {what}: {reason}", what=what, reason=worded(exc))) from exc


FORMAT = (
    format_flag("pretty", "json"),
    Flag("meta", "Also show the hash and the indexes.", takes=Takes.NOTHING),
)
DESCRIPTION = Flag("description", "Description for people.", kind=Kind.TEXT)


def with_acl(work: Callable[[ACL], None]) -> Callable[[Parsed, Mapping[str, str]], None]:
    """Return the run function of a command that calls ``/v1/acl``."""
    return lambda parsed, environ: work(ACL(parsed, environ))


def acl_command(
    words: str,
    description: str,
    example: str,
    work: Callable[[ACL], None],
    *flags: Flag,
    subject: Subject | None = None,
) -> Command:
    """Return a command that calls ``/v1/acl``."""
    return Command(
        words=words,
        description=description,
        example=f"caserver {example}",
        flags=api_flags(*flags),
        run=with_acl(work),
        subject=subject,
    )
