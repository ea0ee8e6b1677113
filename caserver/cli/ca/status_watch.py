"""``status -watch``: follows the status of the CA, also through the restart of a server."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from datetime import datetime
from typing import TYPE_CHECKING, NoReturn

from caserver.cli.calls import routes
from caserver.cli.calls.api import API
from caserver.cli.calls.retries import is_refusal
from caserver.cli.frame.failures import Action
from caserver.cli.frame.flags import CommandFailed
from caserver.cli.frame.garbage import collect_as_usual
from caserver.cli.printers.output import (
    complain,
    server_now,
)
from caserver.cli.printers.streams import flush
from caserver.common.text.fields import ROOT_ID_SHOWN
from caserver.common.text.times import format_time

if TYPE_CHECKING:
    from caserver.common.answers.ca_status import CAStatus
    from caserver.common.answers.holders import Straggler

READ_STATUS = Action("read the status of the CA")
_REDRAW = "10s"  # longest wait for news, because the remaining times change
_RETRY = 1.0  # seconds

# Gets the status, the time of the server and the text that was shown last; returns the text that is shown now.
Show = Callable[["CAStatus", datetime | None, str], str]


def follow(
    api: API, show: Show, pause: Callable[[float], None], on_loss: Callable[[], None] = lambda: None
) -> NoReturn:
    """Show every change until interrupted. ``on_loss`` is called while no server answers.

    The asked server answers from its own state, so that the loss of the leader shows at once. ``pause`` waits for seconds.
    """
    collect_as_usual()
    index = shown = ""
    is_lost = False
    while True:
        try:
            answer = api.send(READ_STATUS, routes.GET_CA_STATUS, query={"stale": "", "index": index, "wait": _REDRAW})
            shown = show(routes.GET_CA_STATUS.decode(answer), server_now(answer.headers), shown)
        except CommandFailed as exc:
            if not (index or is_lost) or is_refusal(exc):
                raise
            if not is_lost:
                complain(str(exc).partition("\n")[0] + "\nTrying again until the server answers.")
            on_loss()
            index = shown = ""  # a server that was restarted counts anew
            is_lost = True
            pause(_RETRY)
        else:
            index = answer.headers["X-Consul-Index"]
            is_lost = False
            flush()


def timed(line: str, now: datetime | None) -> str:
    """Put the time of the server before a line."""
    return f"{format_time(now)} {line}" if now else line


def status_line(document: CAStatus) -> str:
    """Return the status in one line."""
    parts = [f"leader {document['Leader']}" if document["Leader"] else "no leader"]
    rotation = document["Rotation"]
    if rotation is None:
        parts.append(f"no rotation, services: {document['Services']}")
    else:
        parts.append(
            f"{rotation['Moved']} of {rotation['Services']} services have moved to root {rotation['ToRootID'][:ROOT_ID_SHOWN]}"
        )
        if rotation.get("Unknown", True):  # an older server does not count holders
            parts.append("some holders are unknown")
    if document.get("Revoking"):
        parts.append("a revocation is unfinished")
    if total := document.get("Failing"):
        parts.append("failing: " + _first_of((holder for holder in document["Problems"] if holder["IsFailing"]), total))
    if total := document.get("AtRisk"):
        parts.append("at risk: " + _first_of((holder for holder in document["Problems"] if holder["IsAtRisk"]), total))
    return "; ".join(parts)


def _first_of(holders: Iterator[Straggler], total: int) -> str:
    first = next(holders)
    more = f" and {total - 1} more" if total > 1 else ""
    return f"{first['Service']} on {first['Holder']} ({first['Reason']}){more}"
