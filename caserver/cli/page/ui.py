"""The command ``ui``. ``ui_session`` runs it, and ``ui_gateway`` explains what protects its port."""

from __future__ import annotations

from collections.abc import Mapping

from caserver.cli.calls import routes
from caserver.cli.calls.api import API, api_flags
from caserver.cli.frame.failures import Action
from caserver.cli.frame.flags import Command, Flag, Parsed, Takes
from caserver.cli.frame.garbage import loading


def _ui(parsed: Parsed, environ: Mapping[str, str]) -> None:
    api = API(parsed, environ)
    # A wrong address or token is explained here, where the user can correct it. The page also works without a leader.
    status = api.ask(Action("open the page"), routes.GET_CA_STATUS, query={"stale": ""})
    with loading():
        from caserver.cli.page.ui_session import run  # noqa: PLC0415 - loads aiohttp
    run(api, status["Datacenter"], environ, may_open=not parsed.switch("no-browser"))


COMMANDS = (
    Command(
        words="ui",
        description="Open the page of the cluster in a browser. The browser needs neither the CA of the servers nor a "
        "token: this command serves the page on a free port of 127.0.0.1, and calls the servers with your token. Other "
        "users and other web pages cannot use that port.\n\n"
        "The command prints a link that works once. Without a browser on this machine, it also prints the ssh command "
        "that forwards the port. Press Enter for a new link, and Ctrl-C to end. The variable BROWSER selects the "
        "browser. See `caserver help page`.",
        flags=api_flags(Flag("no-browser", "Only print the link.", takes=Takes.NOTHING)),
        run=_ui,
        keeps_running=lambda _: True,
    ),
)
