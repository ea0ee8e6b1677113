"""Repeats the addition of a server until the cluster lists it."""

from __future__ import annotations

import time
from collections.abc import Callable
from http import HTTPStatus

from caserver.client.failures import ClientError, ConnectionFailed, UnexpectedResponse, decoded_json
from caserver.common.former_sentences.notes import note_of
from caserver.common.notes import NO_NOTE, Note

_RETRY_PAUSE = 0.25  # seconds


def until_listed[AnswerT](
    attempt: Callable[[], AnswerT], name: str, timeout: float, progress: Callable[[Note], None] | None
) -> AnswerT:
    """Return the answer of the first attempt that succeeds; ``Client.add_peer`` explains the rest."""
    until = time.monotonic() + timeout
    reason = NO_NOTE
    while True:
        before = reason
        try:
            return attempt()
        except UnexpectedResponse as exc:
            if exc.status != HTTPStatus.ACCEPTED and exc.status < HTTPStatus.INTERNAL_SERVER_ERROR:
                raise
            reason = Note.other(str(exc))
            if exc.status == HTTPStatus.ACCEPTED:
                waiting = decoded_json(exc.text)
                reason = note_of(waiting["Progress"], waiting.get("ProgressCode"))
        except ConnectionFailed as exc:
            if not reason:  # this agent has never answered
                raise
            reason = Note.other(str(exc))
        if time.monotonic() >= until:
            remedy = "correct that, and repeat the command; if the new server has caught up, keep its data_dir"
            raise ClientError(f"the addition of {name} is not confirmed after {timeout:g} s: {reason}", remedy)
        if progress is not None and reason != before:
            progress(reason)
        time.sleep(_RETRY_PAUSE)
