"""``caserver connect ca revoke``: end stolen leaves. The leader takes the steps; this command waits between them."""

from __future__ import annotations

import re
import sys
from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from math import ceil, inf

from caserver.cli import progress
from caserver.cli.api import API, api_flags
from caserver.cli.ca.holders import NEW_LEAVES, SETTLE, Report, Wait, counts, listed, persistently, with_short_ids
from caserver.cli.ca.notices import unreachable_partners
from caserver.cli.colour import Colour, paint
from caserver.cli.flags import DRY_RUN, Command, CommandFailed, Flag, Kind, Parsed, Takes, UsageError
from caserver.cli.lists import SHORT_ID
from caserver.cli.output import (
    as_json,
    complain,
    counted,
    emit,
    escaped,
    format_flag,
    say,
    say_now,
    warning,
    with_short_remedies,
)
from caserver.cli.style import is_released
from caserver.cli.waiting import pause
from caserver.common.text.fields import go_duration
from caserver.former import keep_names

_LATE = 3  # seconds after the window from which a holder was not merely the last one
_SETTLE_MAX = 3600  # seconds, like exec_roots_spread
_NAMES = ("host", "service", "accessor-id")
_LISTS = {"host": ("host", "ID"), "accessor-id": ("token", "AccessorID")}  # flag -> kind, and the member with its ID
_UNFINISHED = "The revocation may be unfinished; repeat the command"
_CONTINUE = "caserver connect ca revoke -continue"
_GOALS = {"rotate": NEW_LEAVES, "shorten": "new chains", "withdraw": "the new trust bundle"}  # by the last step
_UNSEEN = ("Unable", "HoldersBehind", "Unknown")  # holders that the count of unchecked ones does not cover
_UNCONFIRMED = ("Unchecked", "Written", *_UNSEEN)
_CUT_OFF = (
    "Repair the holders that are cut off, or stop their services: they may still have the old roots.\n"
    "Until then, their connections with honest peers may fail."
)
_UNCHECKED = (
    "For {} of the holders that are not behind, no check has seen that the program has dropped the old roots.\n"
    "A reload can succeed and load nothing. To be sure, restart each program that reads files and has no check,\n"
    "or that does not show its roots. See: caserver help stolen-host"
)
_FORMS = """\
Say what was stolen. Nothing has changed.

  caserver revoke -host=NAME        a host; `caserver hosts` lists the names
  caserver revoke -service=NAME     only the private key of a service; its hosts keep working
  caserver revoke -accessor-id=ID   a token; `caserver tokens` lists the IDs

Each form replaces the root CA, so that services refuse the stolen leaves. Add -dry-run to see the plan first.
If the keys of the CA itself were stolen, use -all. To finish an interrupted revocation, use -continue."""
# Beginnings of the warnings that every revocation has. Short names print them last, and all others at once.
_OPEN, _AT_START = "connections that are open stay open", "programs that read roots only at their start"
_FROM_LOGIN = "the token comes from a login"  # also printed last, because the thief may be back already
_RESTART = (
    "for {}, no check has seen that the program dropped the old root.\n"
    "         To be sure, restart such programs. etcd and Mosquitto, for example, read roots only at their\n"
    "         start: until then they accept the stolen leaves, and reject new ones. See: caserver help stolen-host"
)
# The verbs in the steps of a report.
_VERB = re.compile(r"(?:^|(?<=\. )|(?<=, and ))(Delet|Replac|Remov|Distrust|Block|eras)e?(?= )")
_ADVICE = re.compile(r"(  \S.*?)((?: \S+/\S+)+)(  # .+)?")  # command, workloads and comment

Send = Callable[[Mapping[str, str]], Report]


def _revoke(parsed: Parsed, environ: Mapping[str, str]) -> int:
    query, settle, api = _query(parsed), _settle(parsed), API(parsed, environ)
    query = {name: _whole_id(api, name, value) for name, value in query.items()}
    is_json = parsed.text("format") == "json"

    def send(query: Mapping[str, str]) -> Report:
        report: Report = api.call("Error revoking", "PUT", "/v1/connect/ca/revoke", query=query).json()
        return report

    if parsed.switch(DRY_RUN.name):
        report = send({**query, "plan": "true"})
        report = {**report, "Warnings": [*unreachable_partners(api, report["Warnings"]), *report["Warnings"]]}
        if is_json:
            emit(as_json(with_short_remedies(report)))
        else:
            say(_plan_text(escaped(report), force=parsed.switch("force")))
        return 0
    run = Run(send, pause, complain if is_json else say_now, force=parsed.switch("force"), settle=settle)
    try:
        with progress.shown_on(sys.stderr if is_json else sys.stdout):
            report = run.finish(query)
    except (KeyboardInterrupt, CommandFailed, OSError) as exc:  # OSError: the output cannot be written
        for each in escaped(run.postponed):
            complain(warning(each))
        if not isinstance(exc, CommandFailed):
            complain(f"\n{_UNFINISHED}")
        raise
    if is_json:
        emit(as_json(with_short_remedies(report)))
    else:
        say(_result_text(escaped(report)) if is_released() else _short_result(escaped(report), escaped(run.postponed)))
    return 1 if report["RootIDs"] else 0


def _query(parsed: Parsed) -> dict[str, str]:
    """Return the part of a request that names the stolen identity; it is empty for ``-continue``."""
    given = [(name, parsed.text(name)) for name in _NAMES if name in parsed.given]
    given += [(name, "true") for name in ("all", "continue") if parsed.switch(name)]
    if not (given or is_released()):
        raise CommandFailed(_FORMS)
    if len(given) != 1:
        raise UsageError("give exactly one of -host, -service, -accessor-id, -all and -continue")
    ((name, value),) = given
    if not value:
        raise UsageError(f"-{name} is empty; nothing has changed")
    if parsed.switch("leave-root") and name != "all":
        raise UsageError("-leave-root needs -all")
    if parsed.switch("bar") and name != "accessor-id":
        raise UsageError("-bar needs -accessor-id; -host bars a machine that has joined with a JWT anyway")
    switches = {each: "true" for each in ("leave-root", "bar") if parsed.switch(each)}
    query = {} if name == "continue" else {name: value} | switches
    return query | ({"delivered": ",".join(parsed.texts("delivered"))} if "delivered" in parsed.given else {})


def _whole_id(api: API, flag: str, given: str) -> str:
    """Complete an ID as `caserver hosts` and `caserver tokens` show it. The servers take only a name or a whole ID."""
    if is_released() or flag not in _LISTS or not re.fullmatch(f"[0-9a-f]{{{SHORT_ID}}}", given):
        return given
    kind, member = _LISTS[flag]
    known = api.get(f"Error reading the {kind}s", f"/v1/acl/{kind}s")
    names: dict[str, str] = {each[member]: each.get("Name", "").lower() for each in known}
    if not any(name == given or whole.startswith(given) for whole, name in names.items()):
        names = _revoked(api, kind)  # the first run of a repeated command has deleted it
    if given in names.values():
        return given
    found = [each for each in names if each.startswith(given)]
    if not found:
        raise CommandFailed(
            f'No {kind} has an ID that begins with "{given}"; `caserver {kind}s` shows the IDs. Nothing has changed.\n'
            f"If an unfinished revocation has deleted the {kind}, run: {_CONTINUE}"
        )
    if len(found) > 1:
        raise CommandFailed(f'Several IDs begin with "{given}"; give one of them: {", ".join(found)}')
    return found[0]


def _revoked(api: API, kind: str) -> dict[str, str]:
    """Return the name for the ID of each host or token of the latest revocation. Asking for a plan changes nothing."""
    with suppress(CommandFailed):  # as when there was no revocation
        plan = api.call("Error revoking", "PUT", "/v1/connect/ca/revoke", query={"plan": "true"}).json()
        matches = (re.fullmatch(rf"{kind} (?:(\S+) \()?([0-9a-f-]{{36}})\)?", each) for each in plan["Stolen"])
        return {each[2]: (each[1] or "").lower() for each in matches if each}
    return {}


def _settle(parsed: Parsed) -> float | None:
    if "settle" not in parsed.given:
        return None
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
        self,
        send: Send,
        pause: Callable[[float], None],
        tell: Callable[[str], None],
        *,
        force: bool,
        settle: float | None,
    ) -> None:
        """``send`` makes one request, ``pause`` waits for seconds, and ``tell`` prints a line of progress.

        Without ``settle``, only holders that confirm nothing get time to load their files.
        """
        self._send = send
        self._pause = pause
        self._tell = tell
        self._force = force
        self._settle = settle
        self._warnings: dict[str, None] = {}
        self.postponed: list[str] = []  # warnings that the caller must print
        self._told = set[str]()
        self._delivered: dict[str, str] = {}  # part of each request, while the bundle stays the same
        self._bundle: object = None  # its roots, and whether they are withdrawn
        self._unknown = ""  # before the withdrawal; afterwards, the servers know nothing of those leaves

    def finish(self, query: Mapping[str, str]) -> Report:
        """Return the last report, with the warnings of all. It has ``RootIDs`` if the revocation is unfinished."""
        self._delivered = {name: value for name, value in query.items() if name == "delivered"}
        report, shortened = self._ask(query, is_first=True), None
        while report["RootIDs"]:
            roots = report["RootIDs"]
            step = "withdraw" if shortened == roots or _is_withdrawn(report) else "shorten"
            report, loading = self._wait_for_holders(report)
            if report["RootIDs"] == roots and self._may_go_on(report) and loading and not _is_withdrawn(report):
                files = "the new root" if step == "shorten" else "their new chains"
                self._tell(f"Waiting {ceil(loading)} s until services have loaded {files}.")
                self._pause(loading)
                report = self._look(report)
            elif report["RootIDs"] == roots and not self._may_go_on(report):
                break
            # Otherwise a further revocation or rotation has got in between, or a holder has fallen behind again.
            if report["RootIDs"] == roots and self._may_go_on(report):
                report = self._ask({"step": step} | ({"force": "true"} if self._force else {}))
                shortened = roots if report["MayWithdraw"] or report.get("Step", "rotate") != "rotate" else None
        return {**report, "Unknown": report["Unknown"] or self._unknown, "Warnings": list(self._warnings)}

    def _may_go_on(self, report: Report) -> bool:
        return self._force or bool(report["MayWithdraw"])

    def _wait_for_holders(self, report: Report) -> tuple[Report, float]:
        """Wait until no holder is behind, or until nothing has changed for a while.

        Also return the seconds that programs may still need to load their files. Hosts get the new root at the rotation, but a
        holder that moves after the window may have got it just now.
        """
        wait, roots = Wait(report, self._pause, self._tell, self._told), report["RootIDs"]
        advised, overdue, waited = set[tuple[str, str, str]](), 0.0, 0.0
        while report["RootIDs"] == roots and self._is_worth_waiting(report) and not wait.has_stalled:
            self._advise(report, advised)
            seconds = wait.pause(report, report["Behind"], _GOALS[report.get("Step", "rotate")])
            before, report = report, self._look(report)
            has_moved = wait.note(report, is_patient=not self._force)
            overdue = 0 if report["ReissueSeconds"] else overdue + max(0, seconds - before["ReissueSeconds"])
            is_seen = report.get("Unable") == 0 or report.get("Step", "rotate") != "rotate"
            waited = 0 if has_moved and (is_seen or overdue > _LATE) else waited + seconds
        is_confirmed = report.get("Confirmed") and not (report["Written"] or report["Unable"] or report["Unknown"])
        settle = self._settle if self._settle is not None else 0.0 if is_confirmed else SETTLE
        return report, max(0.0, settle - waited)

    def _is_worth_waiting(self, report: Report) -> bool:
        if self._force and "Moving" in report:
            return bool(report["Moving"] or (report["ReissueSeconds"] and not report["MayWithdraw"]))
        if report["MayWithdraw"] or report["ReissueSeconds"]:
            return not report["MayWithdraw"]
        return (
            bool(report["Unknown"])
            or report["HoldersBehind"] > len(report.get("Undelivered", ()))
            or not report["Behind"]
        )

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

    def _look(self, last: Report) -> Report:
        """Ask how far the holders are. With force, a server of release 0.3.0 would not say that some are still moving."""
        return self._ask({"force": "true"} if self._force and "Moving" in last else {})

    def _ask(self, query: Mapping[str, str], *, is_first: bool = False) -> Report:
        """Send a request until a leader answers it. That is safe: a repeated request continues."""
        send = partial(self._send, {**query, **self._delivered})
        report = persistently(send, self._pause, _UNFINISHED, is_first=is_first)
        before, self._bundle = self._bundle, (report["RootIDs"], _is_withdrawn(report))
        if self._bundle != before and (report["Steps"] or not is_first):
            self._delivered = {}
        if report["RootIDs"] and not _is_withdrawn(report):
            self._unknown = report["Unknown"]
        for step in escaped(report["Steps"]):
            self._tell(_done(step))
        # Warn now: some warnings need action before the end, and an interruption would lose them.
        for each in [each for each in report["Warnings"] if each not in self._warnings]:
            if each.startswith((_OPEN, _AT_START, _FROM_LOGIN)) and not is_released():
                self.postponed.append(each)
            else:
                self._tell(warning(escaped(each)))
        self._warnings |= dict.fromkeys(report["Warnings"])
        return report


def _done(step: str) -> str:
    if is_released():
        return f"Done: {step}"
    return with_short_ids(_VERB.sub(r"\1ed", step) if _VERB.match(step) else f"Done: {step}")


def _is_withdrawn(report: Report) -> bool:
    return report.get("Step") == "withdraw"


def _plan_text(report: Report, *, force: bool) -> str:
    steps = "\n".join(f"{number}. {step}" for number, step in enumerate(report["Steps"], 1))
    head = ["Nothing has changed yet. The plan:", steps] if steps else [f"Nothing is left to do for {_stolen(report)}."]
    head += ["With -force, holders that stay behind or unknown are cut off."] if force and report["RootIDs"] else []
    return "\n\n".join([*head, *_holders(report, "Holder that is behind"), *_warnings(report)])


def _result_text(report: Report) -> str:
    head = f"\n{_headline(report)}"
    if report["RootIDs"]:
        return "\n\n".join([head, *counts(report), *_holders(report, "Holder that is behind"), _next_steps(report)])
    reminder = [_CUT_OFF] if _has_cut_off(report) else []
    reminder += [_UNCHECKED.format(report["Unchecked"])] if report.get("Unchecked") else []
    reminder += ["The warnings above say what is left to do."] if report["Warnings"] else []
    return "\n\n".join([head, *counts(report), *_holders(report, "Holder that is cut off"), *reminder])


def _short_result(report: Report, postponed: list[str]) -> str:
    """Return the result, then the warnings that were not printed yet.

    The warning about programs that read roots only at their start is left out if checks have seen every program drop them.
    """
    notes = postponed
    if report["RootIDs"]:
        colour, details = Colour.BAD, [*_holders(report, "Holder that is behind"), _next_steps(report)]
    else:
        colour = Colour.WARNING if _has_cut_off(report) or report["ValidUntil"] else Colour.GOOD
        details = [*_holders(report, "Holder that is cut off"), *([_CUT_OFF] if _has_cut_off(report) else [])]
        unchecked = report.get("Unchecked")
        if _is_confirmed(report) or (unchecked and not any(report[each] for each in _UNSEEN)):
            notes = [each for each in notes if not each.startswith(_AT_START)]
        notes = notes + ([_RESTART.format(counted(unchecked, "holder"))] if unchecked else [])
    lines = [warning(each) for each in notes]
    lines += ["The earlier warnings above apply, too."] if len(report["Warnings"]) > len(postponed) else []
    head = "\n".join(["", paint(_headline(report), colour), *counts(report)])
    return "\n\n".join(filter(None, [head, *details, "\n".join(lines)]))


def _headline(report: Report) -> str:
    if report["RootIDs"] and _is_withdrawn(report):
        return "Not finished: the old roots are withdrawn, but these holders may still accept the stolen leaves."
    if report["RootIDs"]:
        return "Not finished: services still accept the stolen leaves."
    if report["ValidUntil"]:
        return f"Revoked: {_stolen(report)}. The stolen leaves may still work until {report['ValidUntil']}."
    if _has_cut_off(report):
        return f"Revoked: {_stolen(report)}. But some holders are cut off, and may still accept the stolen leaves."
    when = "" if _is_confirmed(report) else " as soon as they have loaded the new trust bundle"
    return f"Revoked: {_stolen(report)}. Services refuse the stolen leaves{when}."


def _is_confirmed(report: Report) -> bool:
    return bool(report.get("Confirmed")) and not any(report.get(each) for each in _UNCONFIRMED)


def _has_cut_off(report: Report) -> bool:
    return bool(report["Behind"] or report["Unknown"])


def _next_steps(report: Report) -> str:
    again = " ".join([_CONTINUE, *(f"-delivered={each}" for each in report.get("Undelivered", ()))])
    lines = ["Repair these holders (caserver help host-problem). Then run:", f"  {again}"] if report["Behind"] else []
    if any(each.get("HostID") for each in report["Behind"]):
        lines += ["If one of these hosts is lost or stolen, revoke it, too:", "  caserver connect ca revoke -host=NAME"]
    if not is_released() and any(each.get("Reason") == "NoNewLeaf" for each in report["Behind"]):
        lines.append("If you fetched one of these leaves with `caserver cert` or `sign`, repeat that command first.")
    if report["Unknown"]:
        lines.append("Check that your services have new leaves, as with `caserver connect ca doctor -tls`.")
    return "\n".join(
        [*lines, "To cut off those that are left, until they have new leaves, run:", f"  {_CONTINUE} -force"]
    )


def _stolen(report: Report) -> str:
    text = ", ".join(report["Stolen"])
    return text if is_released() else re.sub(r" \([0-9a-f-]{36}\)", "", text)  # the first step has shown the ID


def _holders(report: Report, title: str) -> list[str]:
    found = listed(report["Behind"], report["HoldersBehind"], title)
    found += [f"It is unknown who else needs the old roots: {report['Unknown']}."] if report["Unknown"] else []
    return found + _pods(report)


def _pods(report: Report) -> list[str]:
    return ["\n".join(report["PodAdvice"])] if report.get("PodAdvice") else []


def _warnings(report: Report) -> list[str]:
    return ["\n".join(["Warnings:", *(f"  {each}" for each in report["Warnings"])])] if report["Warnings"] else []


COMMANDS = (
    Command(
        words="revoke",
        description="Make services refuse the leaves of a stolen host, token or key. The command deletes the host or token, "
        "rotates the root CA, and withdraws the old roots. Before each step, it waits until the other hosts have confirmed "
        "the previous step, and it names the hosts that fail. Repeat the command after a repair or an interruption. "
        "A machine that has joined with a JWT stays barred until `caserver readmit`. "
        "If several hosts or tokens were stolen, delete all but one first: one revocation ends the leaves of all of them.\n\n"
        "The command cannot close open connections, and cannot reach programs that do not reload their roots. Below your "
        "company's root or with Vault, the root stays: the thief gets no new leaves, and the command says when the stolen "
        "leaves expire. The exit code is 1 while the revocation is unfinished.",
        example="caserver revoke -host=web-1",
        flags=api_flags(
            Flag("host", "Name or ID of a stolen host.", takes=Takes.ONE, placeholder="name", kind=Kind.WORD),
            Flag(
                "service",
                "Service whose key was copied. Its hosts keep working, and make new keys.",
                takes=Takes.ONE,
                placeholder="name",
                kind=Kind.SERVICE,
            ),
            Flag("accessor-id", "Accessor ID of a stolen token.", takes=Takes.ONE, placeholder="id", kind=Kind.WORD),
            Flag(
                "bar",
                "With the token of a login: also refuse all JWTs of its subject, until `caserver readmit`. A subject may be "
                "a whole role, whose honest users are then refused, too.",
                takes=Takes.NOTHING,
            ),
            Flag(
                "all", "The keys of the CA were stolen: distrust and withdraw all present roots.", takes=Takes.NOTHING
            ),
            Flag("continue", "Continue the unfinished revocation.", takes=Takes.NOTHING),
            Flag(
                "force",
                "Do not wait for holders that fail, are silent or are unknown. Their connections may then fail. The command "
                "still waits for healthy workload agents, but not for pods or for an exec_roots that is planned for later.",
                takes=Takes.NOTHING,
            ),
            Flag(
                "delivered",
                "Partner that has got the present output of `caserver partners export` as a file. Repeat it for several.",
                takes=Takes.VALUES,
                placeholder="trust-domain",
                kind=Kind.TRUST_DOMAIN,
            ),
            Flag("leave-root", "With -all: also give up your company's root, or one in Vault.", takes=Takes.NOTHING),
            Flag(
                "settle",
                "Least time that services get to load new files before each of the last steps. The default is "
                f"{SETTLE:g}s, or none if all holders have confirmed the former step.",
                placeholder="duration",
                kind=Kind.DURATION,
            ),
            DRY_RUN,
            format_flag("text", "json"),
        ),
        run=_revoke,
    ),
)


keep_names(__name__)
