"""Reads the join string or the machine string of a host from its file."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from caserver.client.client import ClientError
from caserver.common.join_string import InvalidMachineString, Invitation, JoinString, parse_invitation, parse_join
from caserver.common.text.text_files import Unreadable, read_text


def read_join(path: Path) -> JoinString:
    """Return the join string in a file; ClientError if there is none."""
    return _read(path, parse_join)


def read_invitation(path: Path) -> Invitation:
    """Like ``read_join``, but also accept a machine string."""
    return _read(path, parse_invitation)


def _read[T](path: Path, parse: Callable[[str], T]) -> T:
    try:
        return parse(read_text(path))
    except Unreadable as exc:
        raise ClientError(exc.problem, exc.remedy) from exc
    except ValueError as exc:
        remedy = 'copy the file of `caserver invite -out` unchanged, or save its whole line "Join:" there, without a line break'
        if isinstance(exc, InvalidMachineString):
            remedy = "save only the output of `caserver invite -method` there, without a line break"
        raise ClientError(f"{path} {exc}", remedy) from None
