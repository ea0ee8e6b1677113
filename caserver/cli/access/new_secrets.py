"""Delivers a new token or join string to the output or to a file. The server shows a secret only once."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple

from caserver.cli.access.acl import ACL
from caserver.cli.files.out_files import output_file
from caserver.cli.files.standard_streams import STANDARD_OUTPUT
from caserver.cli.frame.failures import Action, ActionFailed
from caserver.cli.frame.flags import Flag, Kind
from caserver.cli.printers.output import complain, escaped
from caserver.cli.printers.streams import flush
from caserver.common.file_types import exists, is_file

OUT = Flag(
    "out",
    "Write the secret to this file (mode 0600) instead of printing it. The file is never half written. The command "
    "overwrites a former join string, an invalid token, or a token with the same permissions. It renames any other file "
    "to FILE.kept-1. With -, standard output gets only the secret.",
    kind=Kind.OUTPUT,
)


class NewSecret[AnswerT](NamedTuple):
    """An answer with a secret."""

    document: AnswerT
    public: AnswerT  # the same without secrets
    secret: str
    undelivered: str  # the message if the secret cannot be written
    may_replace: Callable[[Path, bytes], bool]  # whether it may overwrite a file with this content


def undelivered(subject: str, remedy: str) -> str:
    """Return the message about a new token or join string whose secret could not be written."""
    return f"The new {subject} is valid, but its secret could not be written.\n{remedy}"


def show_secret[AnswerT](
    acl: ACL,
    created: NewSecret[AnswerT],
    as_text: Callable[[AnswerT, bool], str],
    *,
    done: str = "",
    was_first: bool = False,
) -> None:
    """Print a new token or join string. If the output fails, say that it exists."""
    with _telling(created.undelivered):
        acl.show(created.document, as_text, done=done, was_first=was_first)


def deliver[AnswerT](
    acl: ACL,
    request: Callable[[], NewSecret[AnswerT]],
    as_text: Callable[[AnswerT, bool], str],
    on_saved: Callable[[Path, bytes], None] = lambda _path, _data: None,
    *,
    done: str = "",
) -> AnswerT:
    """Print and return the answer of ``request``. If -out names a file, only that file gets the secret.

    The file is opened before the request, so that a wrong path loses no secret.
    """
    created: NewSecret[AnswerT] | None = None
    if "out" not in acl.parsed.given:
        created = request()
        show_secret(acl, created, as_text, done=done)
        return created.document
    path = Path(acl.parsed.text("out"))
    action = Action('write -out="{out}"', out=acl.parsed.text("out"))
    try:
        if path != Path(STANDARD_OUTPUT) and (path.is_symlink() or (exists(path) and not is_file(path))):
            raise ActionFailed(action, "not a regular file. Nothing was created")
        with output_file(path, lambda data: created is not None and created.may_replace(path, data)) as file:
            created = request()
            line = f"{created.secret}\n".encode()
            file.write(line)
        on_saved(path, line)
    except OSError as exc:
        if created is None:
            raise ActionFailed(action, f"{exc.strerror}. Nothing was created") from exc
        show_secret(acl, created, as_text)
        raise ActionFailed(action, f"{exc.strerror}. Copy the secret from the output") from exc
    with _telling(f"The new secret is valid, and was saved in {escaped(str(path))}."):
        acl.show(created.public, as_text, done=done and f"{done} Its secret is in {path}.")
    return created.document


@contextmanager
def _telling(message: str) -> Iterator[None]:
    """Print a message to standard error if the output of this block cannot be written."""
    try:
        yield
        flush()
    except OSError:
        complain(message)
        raise
