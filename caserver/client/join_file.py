"""Reads the join string of a host from its file."""

from __future__ import annotations

from pathlib import Path

from caserver.client.client import ClientError
from caserver.common.join_string import JoinString, parse_join
from caserver.common.text.text_files import Unreadable, read_text


def read_join(path: Path) -> JoinString:
    """Return the join string in a file; ClientError if there is none."""
    try:
        return parse_join(read_text(path))
    except Unreadable as exc:
        raise ClientError(exc.problem, exc.remedy) from exc
    except ValueError as exc:
        remedy = 'save the whole line "Join:" of `caserver acl join-token create` there, without a line break'
        raise ClientError(f"{path} {exc}", remedy) from None
