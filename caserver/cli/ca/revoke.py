"""``caserver connect ca revoke``: end stolen leaves. The leader takes the steps; this command waits between them."""

from __future__ import annotations

import re
import sys
from collections.abc import Callable, Mapping
from http import HTTPStatus
from math import ceil, inf
from typing import Any

from caserver.cli.api import API, api_flags
from caserver.cli.ca.status import pause
from caserver.cli.flags import DRY_RUN, Command, CommandFailed, Flag, Parsed, Takes, UsageError
from caserver.cli.output import as_json, complain, escaped, format_flag, say, table
from caserver.client import UnexpectedResponse
from caserver.text.fields import go_duration

SETTLE = 7.0  # seconds; a workload agent may pause for 5 s before it lets a program load new files
STALLED_AFTER = 45  # seconds without progress after the window; a host whose server hangs follows after 36 s
OUTAGE_MAX = 90  # attempts, a second apart
_LATE = 3  # seconds after the window from which a holder was not merely the last one
_LOOK = 7  # seconds without progress after which -force goes on; they count towards -settle
_SHOWN_EVERY = 5  # seconds between two lines of progress
_HOLDERS_PER_SECOND, _PAUSE_MAX = 250, 15  # the pause between two requests grows with the holders that are behind
_WINDOW_LEFT = 15  # seconds; half of the shortest reissue window
_SETTLE_MAX = 3600  # seconds, like exec_roots_spread
_NAMES = ("host", "service", "accessor-id")
_UNFINISHED = "The revocation may be unfinished; repeat the command"
_CONTINUE = "caserver connect ca revoke -continue"
_ADVICE = re.compile(r"(  \S.*?)((?: \S+/\S+)+)(  # .+)?")  # command, workloads and comment

Report = Mapping[str, Any]
Send = Callable[[Mapping[str, str]], Report]


def _revoke(parsed: Parsed, environ: Mapping[str, str]) -> int:
    query, settle, api = _query(parsed), _settle(parsed), API(parsed, environ)
    is_json = parsed.text("format") == "json"

    def send(query: Mapping[str, str]) -> Report:
        report: Report = api.call("Error revoking", "PUT", "/v1/connect/ca/revoke", query=query).json()
        return report

    if parsed.switch(DRY_RUN.name):
        report = send({**query, "plan": "true"})
        say(as_json(report) if is_json else _plan_text(escaped(report), force=parsed.switch("force")))
        return 0
    run = Run(send, pause, complain if is_json else _say_now, force=parsed.switch("force"), settle=settle)
    try:
        report = run.finish(query)
    except KeyboardInterrupt:
        complain(f"\n{_UNFINISHED}")
        raise
    say(as_json(report) if is_json else _result_text(escaped(report)))
    return 1 if report["RootIDs"] else 0


def _say_now(text: str) -> None:
    """Print a line before a wait. A pipe would otherwise hold the advice back until the end."""
    say(text)
    sys.stdout.flush()


def _query(parsed: Parsed) -> dict[str, str]:
    """Return the part of a request that names the stolen identity; it is empty for ``-continue``."""
    given = [(name, parsed.text(name)) for name in _NAMES if name in parsed.given]
    given += [(name, "true") for name in ("all", "continue") if parsed.switch(name)]
    if len(given) != 1:
        raise UsageError("give exactly one of -host, -service, -accessor-id, -all and -continue")
    ((name, value),) = given
    if not value:
        raise UsageError(f"-{name} is empty; nothing has changed")
    if parsed.switch("leave-root") and name != "all":
        raise UsageError("-leave-root needs -all")
    return {} if name == "continue" else {name: value} | ({"leave-root": "true"} if parsed.switch("leave-root") else {})


def _settle(parsed: Parsed) -> float:
    if "settle" not in parsed.given:
        return SETTLE
    try:
        seconds = go_duration(parsed.text("settle"))
    except ValueError:
        seconds = inf
    if not 0 <= seconds <= _SETTLE_MAX:
        raise UsageError(f'invalid value "{parsed.text("settle")}" for -settle: use a duration from 0s to 1h')
    return seconds


class Run:
    """Leads a revocation to its end, or to the point where holders stay behind."""

    def __init__(
        self, send: Send, pause: Callable[[float], None], tell: Callable[[str], None], *, force: bool, settle: float
    ) -> None:
        """``send`` makes one request, ``pause`` waits for seconds, and ``tell`` prints a line of progress."""
        self._send = send
        self._pause = pause
        self._tell = tell
        self._force = force
        self._settle = settle
        self._warnings: dict[str, None] = {}

    def finish(self, query: Mapping[str, str]) -> Report:
        """Return the last report, with the warnings of all. It has ``RootIDs`` if the revocation is unfinished."""
        report = self._ask(query, is_first=True)
        while report["RootIDs"]:
            report, loading = self._wait_for_holders(report)
            if not (report["RootIDs"] and (report["MayWithdraw"] or self._force)):
                break
            report = self._withdraw(report, loading)
        return {**report, "Warnings": list(self._warnings)}

    def _wait_for_holders(self, report: Report) -> tuple[Report, float]:
        """Wait until no holder is behind, or until nothing has changed for a while.

        Also return the seconds that programs may still need to load the new root. Hosts get it at the rotation, but a holder
        that moves after the window may have got it just now.
        """
        # With -force after the window, the operator has waited already. Only look whether holders are still moving,
        # unless some are unknown: their moves do not show.
        idle = STALLED_AFTER - _LOOK if self._force and not (report["ReissueSeconds"] or report["Unknown"]) else 0
        quiet, overdue, loading, shown = _SHOWN_EVERY, 0, self._settle, ""
        advised = set[tuple[str, str, str]]()
        while report["RootIDs"] and not report["MayWithdraw"] and idle < STALLED_AFTER:
            self._advise(report, advised)
            if quiet >= _SHOWN_EVERY and not (report.get("PodSeconds") and _progress(report) == shown):
                quiet = 0
                self._tell(shown := _progress(report))
            self._pause(seconds := _until_next_look(report))
            before, report, quiet = report, self._ask({}), quiet + seconds
            has_moved, window = report["HoldersBehind"] < before["HoldersBehind"], report["ReissueSeconds"]
            pods_are_due = report.get("PodSeconds") and not self._force
            idle = 0 if has_moved or pods_are_due or window != before["ReissueSeconds"] else idle + seconds
            overdue = 0 if window else overdue + max(0, seconds - before["ReissueSeconds"])
            is_new = (has_moved and overdue > _LATE) or report["RootIDs"] != before["RootIDs"]
            loading = self._settle if is_new else max(0, loading - seconds)
        return report, loading

    def _advise(self, report: Report, advised: set[tuple[str, str, str]]) -> None:
        """Name each workload to restart once. Those beyond the first ones, or of a signer with a new token, come later."""
        if self._force or not report.get("PodSeconds"):
            return
        advice, is_first = escaped(report["PodAdvice"]), not advised
        if is_first:
            self._tell("\n".join([*advice, f"This command waits for them. After Ctrl-C, go on with: {_CONTINUE}"]))
        for command, names, cluster in (found.groups("") for found in map(_ADVICE.fullmatch, advice) if found):
            new = [each for each in names.split() if (command, each, cluster) not in advised]
            advised.update((command, each, cluster) for each in new)
            if new and not is_first:
                self._tell(f"Also restart:\n{command} {' '.join(new)}{cluster}")

    def _withdraw(self, report: Report, loading: float) -> Report:
        """Take the last steps, unless a further revocation or rotation gets in between."""
        roots = report["RootIDs"]
        for step, seconds, files in (
            ("shorten", loading, "the new root"),
            ("withdraw", self._settle, "their new chains"),
        ):
            if seconds:
                self._tell(f"Waiting {seconds:g} s until services have loaded {files}.")
                self._pause(seconds)
            if seconds > _WINDOW_LEFT:  # after a shorter wait, the window of a further rotation stops the step
                report = self._ask({})
            if report["RootIDs"] == roots:
                report = self._ask({"step": step} | ({"force": "true"} if self._force else {}))
            if report["RootIDs"] != roots or not report["MayWithdraw"]:
                break
        return report

    def _ask(self, query: Mapping[str, str], *, is_first: bool = False) -> Report:
        """Send a request until a leader answers it. That is safe: a repeated request continues."""
        for attempt in range(1, OUTAGE_MAX + 1):
            try:
                report = self._send(query)
                break
            except CommandFailed as exc:
                status = exc.__cause__.status if isinstance(exc.__cause__, UnexpectedResponse) else 0
                if is_first and attempt == 1 and not status:  # perhaps a wrong address
                    raise CommandFailed(f"{exc}\nWhen a server answers, repeat the command") from exc
                if 0 < status < HTTPStatus.INTERNAL_SERVER_ERROR:
                    raise
                if attempt == OUTAGE_MAX:
                    raise CommandFailed(f"{exc}\n{_UNFINISHED}") from exc
                if attempt == 1:
                    complain(str(exc).partition("\n")[0] + "\nTrying again until a leader answers.")
                self._pause(1)
        for step in escaped(report["Steps"]):
            self._tell(f"Done: {step}")
        # Warn now: some warnings need action before the end, and an interruption would lose them.
        for warning in escaped([each for each in report["Warnings"] if each not in self._warnings]):
            self._tell(f"Warning: {warning}")
        self._warnings |= dict.fromkeys(report["Warnings"])
        return report


def _until_next_look(report: Report) -> int:
    """Return the seconds until the next request. The leader counts all holders for it, and is busy with their leaves."""
    seconds: int = min(
        1 + report["HoldersBehind"] // _HOLDERS_PER_SECOND, _PAUSE_MAX, report["ReissueSeconds"] or _LATE
    )
    return seconds


def _progress(report: Report) -> str:
    parts = [f"holders behind: {report['HoldersBehind']}"]
    parts += ["others are unknown"] if report["Unknown"] else []
    parts += [f"running holders move within {report['ReissueSeconds']} s"] if report["ReissueSeconds"] else []
    parts += [f"pods within {ceil(report['PodSeconds'] / 60)} min"] if report.get("PodSeconds") else []
    return f"Waiting for new leaves; {'; '.join(parts)}."


def _plan_text(report: Report, *, force: bool) -> str:
    steps = "\n".join(f"{number}. {step}" for number, step in enumerate(report["Steps"], 1))
    head = ["Nothing has changed yet. The plan:", steps] if steps else [f"Nothing is left to do for {_stolen(report)}."]
    head += ["With -force, holders that stay behind or unknown are cut off."] if force and report["RootIDs"] else []
    return "\n\n".join([*head, *_holders(report, "Holder that is behind"), *_warnings(report)])


def _result_text(report: Report) -> str:
    if report["RootIDs"]:
        has_partner = any(each["Service"] == "(all)" for each in report["Behind"])
        partners = ", and the way from those partners to these servers" if has_partner else ""
        repair = f"Repair these holders (caserver help host-problem){partners}. Then run:\n  {_CONTINUE}\n"
        check = "Check that your services have new leaves, as with `caserver connect ca doctor -tls`.\n"
        force = f"To cut off those that are left, until they have new leaves, run:\n  {_CONTINUE} -force"
        advice = (repair if report["Behind"] else "") + (check if report["Unknown"] else "") + force
        head = "Not finished: services still accept the stolen leaves."
        return "\n\n".join([f"\n{head}", *_holders(report, "Holder that is behind"), advice])
    head = f"Revoked: {_stolen(report)}. Services refuse the stolen leaves as soon as they have loaded the new trust bundle."
    if report["ValidUntil"]:
        head = f"Revoked: {_stolen(report)}. The stolen leaves may still work until {report['ValidUntil']}."
    exposed = (
        "Holders that are cut off may still have the old roots, and accept the stolen leaves. Repair or stop them."
    )
    reminder = [exposed] if report["Behind"] or report["Unknown"] else []
    reminder += ["The warnings above say what is left to do."] if report["Warnings"] else []
    return "\n\n".join([f"\n{head}", *_holders(report, "Holder that is cut off"), *reminder])


def _stolen(report: Report) -> str:
    return ", ".join(report["Stolen"])


def _holders(report: Report, title: str) -> list[str]:
    rows = [[each["Service"], each["Holder"]] for each in report["Behind"]]
    more = report["HoldersBehind"] - len(rows)
    found = [table([["Service", title], *rows]).rstrip() + (f"\nand {more} more" if more else "")] if rows else []
    found += [f"It is unknown who else needs the old roots: {report['Unknown']}."] if report["Unknown"] else []
    return found + _pods(report)


def _pods(report: Report) -> list[str]:
    return ["\n".join(report["PodAdvice"])] if report.get("PodAdvice") else []


def _warnings(report: Report) -> list[str]:
    return ["\n".join(["Warnings:", *(f"  {each}" for each in report["Warnings"])])] if report["Warnings"] else []


COMMANDS = (
    Command(
        words="connect ca revoke",
        description="End the leaves of a stolen host, token or key. The command deletes the host or token, rotates the root, "
        "waits until the honest holders have new leaves, and withdraws the old roots. Repeat it after an interruption. "
        "For several hosts or tokens, delete the others first: one revocation ends all their leaves.\n\n"
        "It cannot end open connections, or reach programs that do not reload their roots. Below your company's root or "
        "with Vault, it stops new leaves, and says when the stolen ones expire. The exit code is 1 while it is unfinished.",
        example="caserver connect ca revoke -host=web-1",
        flags=api_flags(
            Flag("host", "Name or ID of a stolen host.", takes=Takes.ONE, placeholder="name"),
            Flag(
                "service",
                "Service whose key was copied. Its holders keep working.",
                takes=Takes.ONE,
                placeholder="name",
            ),
            Flag("accessor-id", "Accessor ID of a stolen token.", takes=Takes.ONE, placeholder="id"),
            Flag(
                "all", "The keys of the CA were stolen: distrust and withdraw all present roots.", takes=Takes.NOTHING
            ),
            Flag("continue", "Continue the unfinished revocation.", takes=Takes.NOTHING),
            Flag(
                "force",
                "Cut off holders that stay behind or unknown. Running agents still get their time to move, pods do not.",
                takes=Takes.NOTHING,
            ),
            Flag("leave-root", "With -all: also give up your company's root, or one in Vault.", takes=Takes.NOTHING),
            Flag(
                "settle",
                f"Time that services get to load new files before each of the last steps. The default is {SETTLE:g}s. With "
                "exec_roots, give the longest exec_roots_spread.",
                placeholder="duration",
            ),
            DRY_RUN,
            format_flag("text", "json"),
        ),
        run=_revoke,
    ),
)
