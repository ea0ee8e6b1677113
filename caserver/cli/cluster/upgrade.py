"""``caserver upgrade``: show and finish an upgrade of the cluster."""

from __future__ import annotations

from collections.abc import Mapping
from http import HTTPStatus
from typing import TYPE_CHECKING, Never

from caserver.cli.calls import routes
from caserver.cli.calls.api import API, CallFailed, api_flags
from caserver.cli.calls.endpoint import Endpoint
from caserver.cli.calls.retries import status_of
from caserver.cli.frame.failures import Action, ActionFailed
from caserver.cli.frame.flags import Command, Parsed
from caserver.cli.printers.output import format_flag, show, table

if TYPE_CHECKING:
    from caserver.common.answers.upgrade import UpgradeStatus


class NoLevels(ActionFailed):
    """The server is of a release without cluster levels."""


def read_upgrade(api: API, **query: str) -> UpgradeStatus:
    """Return the status of the upgrade; NoLevels if the server is too old to report it."""
    return _call(api, Action("read the upgrade status"), routes.GET_OPERATOR_UPGRADE, query)


def _call(api: API, action: Action, route: Endpoint[UpgradeStatus, Never], query: Mapping[str, str]) -> UpgradeStatus:
    try:
        return api.ask(action, route, query=query)
    except CallFailed as exc:
        if status_of(exc) == HTTPStatus.NOT_FOUND:
            raise NoLevels(
                action,
                f"this server has no {route.path}, so its release is older than 0.2.0\n"
                "Upgrade it, or give the address of an upgraded server to -http-addr",
            ) from exc
        raise


def _status(parsed: Parsed, environ: Mapping[str, str]) -> None:
    show(parsed, read_upgrade(API(parsed, environ)), _text)


def _finish(parsed: Parsed, environ: Mapping[str, str]) -> None:
    show(
        parsed, _call(API(parsed, environ), Action("finish the upgrade"), routes.PUT_OPERATOR_UPGRADE_FINISH, {}), _text
    )


def _text(document: UpgradeStatus) -> str:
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
