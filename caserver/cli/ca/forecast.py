"""``caserver forecast``: everything that expires."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from typing import TYPE_CHECKING

from caserver.cli.calls import routes
from caserver.cli.calls.api import API, api_flags
from caserver.cli.frame.failures import Action
from caserver.cli.frame.flags import Command, Parsed
from caserver.cli.printers.output import format_flag, left, server_now, show, table

if TYPE_CHECKING:
    from caserver.common.answers.ca import Forecast


def _forecast(parsed: Parsed, environ: Mapping[str, str]) -> None:
    answer = API(parsed, environ).send(Action("read the forecast"), routes.GET_CA_FORECAST)
    show(
        parsed,
        routes.GET_CA_FORECAST.decode(answer),
        lambda found: _shown(found, server_now(answer.headers)),
    )


def _shown(document: Forecast, now: datetime | None) -> str:
    fails, events = document["FailsAt"], document["Events"]
    text = f"If nobody acts, something fails at {fails} ({left(fails, now)} left)." if fails else "Nobody has to act."
    if unchecked := document["UncheckedServers"]:
        text += f" Not checked: HTTPS certificates of {', '.join(unchecked)}."
    rows = [["Act At", "Left", "By", "Subject", "Action"]]
    for each in events:
        by = "caserver" if each["Automatic"] else "you"
        rows.append([each["ActAt"], left(each["ActAt"], now), by, each["Subject"], each["Action"]])
    text += f"\n\n{table(rows)}"
    if problems := [f"{each['Subject']}: {each['Problem']}\n" for each in events if each["Problem"]]:
        text += "\nProblems:\n" + "".join(problems)
    return text


COMMANDS = (
    Command(
        words="forecast",
        description="Show everything that expires, and when. The column By says whether caserver replaces it by itself, "
        "or whether you must act.",
        flags=api_flags(format_flag("table", "json")),
        run=_forecast,
    ),
)
