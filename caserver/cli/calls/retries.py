"""Repeats a request during an outage, or when the leader asks for time."""

from __future__ import annotations

from collections.abc import Callable
from http import HTTPStatus
from itertools import count

from caserver.cli.frame.flags import CommandFailed
from caserver.cli.printers.output import complain, escaped
from caserver.client import UnexpectedResponse

OUTAGE_MAX = 90  # attempts, a second apart


def status_of(failure: CommandFailed) -> int:
    """Return the HTTP status of a failed request; 0 if no server has answered."""
    return failure.__cause__.status if isinstance(failure.__cause__, UnexpectedResponse) else 0


def is_refusal(failure: CommandFailed) -> bool:
    """Return whether a server has refused a request, so that trying again is useless."""
    return 0 < status_of(failure) < HTTPStatus.INTERNAL_SERVER_ERROR


def persistently[Answer](
    send: Callable[[], Answer], pause: Callable[[float], None], advice: str, *, is_first: bool = False
) -> Answer:
    """Send a request until a leader answers it. ``is_first``: no server has answered yet, so the address may be wrong."""
    for attempt in count(1):
        try:
            return send()
        except CommandFailed as exc:
            if is_first and attempt == 1 and not status_of(exc):
                raise CommandFailed(f"{exc}\nWhen a server answers, repeat the command") from exc
            if is_refusal(exc):
                raise
            if attempt == OUTAGE_MAX:
                raise CommandFailed(f"{exc}\n{advice}") from exc
            if attempt == 1:
                complain(str(exc).partition("\n")[0] + f"\nTrying again for up to {OUTAGE_MAX} s.")
        pause(1)
    raise AssertionError("unreachable: the last attempt returns or raises")


def patiently[Answer](send: Callable[[], Answer], pause: Callable[[float], None]) -> Answer:
    """Send a request, and once more if the leader asks for time."""
    try:
        return send()
    except UnexpectedResponse as exc:
        if exc.status != HTTPStatus.TOO_MANY_REQUESTS or not exc.retry_after:
            raise
        complain(f"Waiting {exc.retry_after:g} s: {escaped(exc.text.strip())}.")
        pause(exc.retry_after)
    return send()
