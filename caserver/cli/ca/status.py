"""``caserver status``: whether anything is wrong, and what is next."""

from __future__ import annotations

import json
import sys
from collections.abc import Mapping
from datetime import datetime
from functools import partial
from typing import TYPE_CHECKING

from caserver.cli.ca.status_screen import Screen
from caserver.cli.ca.status_watch import follow, status_line, timed
from caserver.cli.ca.verdict import EXIT_CODES, Verdict
from caserver.cli.calls.api import API, api_flags
from caserver.cli.frame.flags import Command, Flag, Parsed, Takes
from caserver.cli.frame.waiting import pause
from caserver.cli.printers import progress
from caserver.cli.printers.output import (
    as_json,
    format_flag,
    say,
)

if TYPE_CHECKING:
    from caserver.common.answers.ca_status import CAStatus


def _status(parsed: Parsed, environ: Mapping[str, str]) -> int:
    api = API(parsed, environ)
    is_json = parsed.text("format") == "json"
    if parsed.switch("watch"):
        _watch(api, is_json=is_json)
    verdict = Verdict(api)
    screen = Screen(verdict)
    say(as_json(screen.document()) if is_json else screen.text())
    return EXIT_CODES[verdict.judgement.word]


def _watch(api: API, *, is_json: bool) -> None:
    if is_json:
        follow(api, partial(_show_json, api), pause)
    with progress.shown_on(sys.stdout, stays=True):
        follow(api, partial(_show_text, api), pause, on_loss=_show_loss)


def _show_json(api: API, status: CAStatus, _now: datetime | None, shown: str) -> str:
    line = json.dumps(Screen(Verdict(api, status)).document())
    if line != shown:
        say(line)
    return line


def _show_text(api: API, status: CAStatus, now: datetime | None, shown: str) -> str:
    """Redraw a terminal. A pipe gets one line for each change."""
    verdict = Verdict(api, status)
    line = f"{verdict.judgement.headline} {status_line(status)}"
    progress.update(Screen(verdict).text(), line="" if line == shown else timed(line, now))
    return line


def _show_loss() -> None:
    progress.update("Unknown: no server answers.", line="")  # the last verdict may no longer hold


STATUS = Command(
    words="status",
    description="Show whether anything is wrong, and what to do next. The first line is the verdict. Servers, root CA, "
    "services, hosts, partners, backups and a running rotation follow. The checks are those of `caserver doctor`, which "
    "lists every problem with its remedy.\n\n"
    "The exit code is 0 if the CA is healthy or has only warnings. It is 1 if there is a problem or no server answers. "
    "It is 2 if a part could not be checked, for example because the token lacks operator:read or acl:read. It is also 2 "
    "in the first 30 seconds of a fault that a restart can cause. With "
    "-format=json, Verdict is healthy, warning, problem or unknown, and Checks has the problems and warnings.",
    example="caserver status -watch",
    flags=api_flags(
        Flag("watch", "Show changes as they happen, until interrupted.", takes=Takes.NOTHING),
        format_flag("table", "json"),
    ),
    run=_status,
)
COMMANDS = (STATUS,)
