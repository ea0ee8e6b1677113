"""``caserver upgrade``: show and finish an upgrade of the cluster."""

from __future__ import annotations

from collections.abc import Mapping
from http import HTTPStatus
from typing import Any

from caserver.cli.calls.api import API, api_flags
from caserver.cli.frame.flags import Command, CommandFailed, Parsed
from caserver.cli.printers.output import format_flag, show, table
from caserver.client import UnexpectedResponse

_PATH = "/v1/operator/upgrade"


class NoLevels(CommandFailed):
    """The server is of a release without cluster levels."""


def read_upgrade(api: API, **query: str) -> Any:
    """Return the status of the upgrade; NoLevels if the server is too old to report it."""
    return _call(api, "Error reading the upgrade status", "GET", _PATH, query)


def _call(api: API, failure: str, method: str, path: str, query: Mapping[str, str]) -> Any:
    try:
        return api.call(failure, method, path, query=query).json()
    except CommandFailed as exc:
        if isinstance(exc.__cause__, UnexpectedResponse) and exc.__cause__.status == HTTPStatus.NOT_FOUND:
            raise NoLevels(
                f"{failure}: this server has no {path}, so its release is older than 0.2.0\n"
                "Upgrade it, or ask an upgraded server: -http-addr=ADDRESS"
            ) from exc
        raise


def _status(parsed: Parsed, environ: Mapping[str, str]) -> None:
    show(parsed, read_upgrade(API(parsed, environ)), _text)


def _finish(parsed: Parsed, environ: Mapping[str, str]) -> None:
    show(parsed, _call(API(parsed, environ), "Error finishing the upgrade", "PUT", f"{_PATH}/finish", {}), _text)


def _text(document: Any) -> str:
    servers = document["Servers"]
    rows = [[each["Name"], each["Release"] or "unknown", str(each["MaxLevel"] or "unknown")] for each in servers]
    lines = [f"Cluster level {document['Level']}; {document['Hint'] or 'the upgrade is finished'}."]
    lines += [each["Problem"] for each in servers if each["Problem"]]
    return "\n".join([table([["Node", "Release", "MaxLevel"], *rows]), *lines])


COMMANDS = (
    Command(
        words="upgrade",
        description="Show the release of each server and the cluster level. The output also names the next step of an upgrade.",
        flags=api_flags(format_flag("table", "json")),
        run=_status,
    ),
    Command(
        words="upgrade finish",
        description="Raise the cluster level after every server is upgraded. This enables the features of the new "
        "release. Afterwards no server can go back to the former release, so run `caserver backup` first.",
        flags=api_flags(format_flag("table", "json")),
        run=_finish,
    ),
)
