"""``caserver revoke``: its flags, and the choice between watching the leader and asking it for each step."""

from __future__ import annotations

import re
import sys
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial

from caserver.cli.ca.blockers import Retry, next_line, same_line
from caserver.cli.ca.holders import Report, cluster_level, persistently, require_level
from caserver.cli.ca.notices import unreachable_partners
from caserver.cli.ca.revoke_narrator import UNFINISHED
from caserver.cli.ca.revoke_steps import Run
from caserver.cli.ca.revoke_texts import hold_text, plan_text, result_text
from caserver.cli.ca.revoke_watch import Watch, finishing
from caserver.cli.calls.api import API, api_flags
from caserver.cli.frame.durations import seconds_of
from caserver.cli.frame.flags import DRY_RUN, Command, CommandFailed, Flag, Kind, Parsed, Takes, UsageError
from caserver.cli.frame.style import is_released
from caserver.cli.frame.waiting import pause
from caserver.cli.printers import progress
from caserver.cli.printers.lists import SHORT_ID
from caserver.cli.printers.output import complain, escaped, format_flag, say_now, show, warn, with_short_remedies
from caserver.client.client import new_idempotency_key
from caserver.common.holder_times import SETTLE
from caserver.former import keep_names
from caserver.health.holders import FINISHING_LEVEL

_NAMES = ("host", "service", "accessor-id")
_LISTS = {"host": ("host", "ID"), "accessor-id": ("token", "AccessorID")}  # flag -> kind, and the member with its ID
_NOT_WITH_HOLD = (
    *_NAMES,
    "all",
    "continue",
    "bar",
    "leave-root",
    "force",
    "skip-away",
    "delivered",
    "settle",
    "dry-run",
)
_WORDS = "connect ca revoke"
_FAILURE = "Error revoking"
_FORMS = """\
Say what was stolen. Nothing has changed.

  caserver revoke -host=NAME        a host; `caserver hosts` lists the names
  caserver revoke -service=NAME     only the private key of a service; its hosts keep working
  caserver revoke -accessor-id=ID   a token; `caserver tokens` lists the IDs

Each form replaces the root CA, so that services refuse the stolen leaves. Add -dry-run to see the plan first.
If the keys of the CA itself were stolen, use -all. For an unfinished revocation, use -continue."""


def _revoke(parsed: Parsed, environ: Mapping[str, str]) -> int:
    # A stale read could show the end of the former revocation as the end of this one.
    parsed = replace(parsed, given={**parsed.given, "stale": False})
    if parsed.switch("hold"):
        return _hold(parsed, environ)
    query = _query(parsed)
    settle = seconds_of(parsed, "settle")
    api = API(parsed, environ)
    query = {name: _whole_id(api, name, value) for name, value in query.items()}
    read_level = partial(cluster_level, api, _FAILURE)
    is_plan = parsed.switch(DRY_RUN.name)
    level = read_level() if is_plan else persistently(read_level, pause, UNFINISHED, is_first=True)
    if parsed.switch("skip-away"):
        require_level(level, "-skip-away")
    return (_plan if is_plan else _finish)(parsed, api, query, settle, leader_finishes=level >= FINISHING_LEVEL)


def _send(api: API, query: Mapping[str, str], key: str = "", failure: str = _FAILURE) -> Report:
    report: Report = api.call(failure, "PUT", "/v1/connect/ca/revoke", query=query, idempotency_key=key).json()
    return report


def _plan(parsed: Parsed, api: API, query: Mapping[str, str], settle: float | None, *, leader_finishes: bool) -> int:
    report = _send(api, {**(finishing(query, settle) if leader_finishes else query), "plan": "true"})
    report = {**report, "Warnings": [*unreachable_partners(api, report["Warnings"]), *report["Warnings"]]}
    retry = Retry(same_line(_WORDS, parsed), may_skip=leader_finishes)
    show(parsed, with_short_remedies(report), partial(plan_text, retry=retry, force=parsed.switch("force")))
    return 0


def _finish(parsed: Parsed, api: API, query: Mapping[str, str], settle: float | None, *, leader_finishes: bool) -> int:
    is_json = parsed.text("format") == "json"
    tell = complain if is_json else say_now
    force = parsed.switch("force")
    key = new_idempotency_key()

    def send(asked: Mapping[str, str]) -> Report:
        return _send(api, asked, key if isinstance(run, Watch) and not run.has_begun else "")

    run: Watch | Run
    if leader_finishes:
        retry = Retry(next_line(f"{_WORDS} -continue", parsed), may_skip=True)
        read = partial(api.get, "Error reading the revocation", "/v1/connect/ca/revocation")
        run = Watch(send, read, pause, tell, force=force, settle=settle, retry=retry)
    else:
        retry = Retry(next_line(f"{_WORDS} -continue", parsed, "settle"))
        run = Run(send, pause, tell, force=force, settle=settle, retry=retry)
    try:
        with progress.shown_on(sys.stderr if is_json else sys.stdout):
            report = run.finish(query)
    except (KeyboardInterrupt, CommandFailed, OSError) as exc:  # OSError: the output cannot be written
        warn(run.postponed)
        if not isinstance(exc, CommandFailed):
            complain(f"\n{_continues(parsed, retry) if isinstance(run, Watch) and run.has_begun else UNFINISHED}")
        raise
    show(parsed, with_short_remedies(report), partial(result_text, postponed=escaped(run.postponed), retry=retry))
    return 1 if report["RootIDs"] else 0


def _continues(parsed: Parsed, retry: Retry) -> str:
    """Return the last words of an interrupted command."""
    if parsed.switch("force"):
        again = f"But -force is not stored, so the leader waits for the blockers. To force again, run:\n{retry.adding('-force')}"
    else:
        again = f"To watch it again, run:\n{retry.adding()}"
    hold = next_line(f"{_WORDS} -hold", parsed)
    return f"The revocation continues on the servers.\n{again}\nTo put it on hold, run:\n  {hold}"


def _hold(parsed: Parsed, environ: Mapping[str, str]) -> int:
    if others := [name for name in _NOT_WITH_HOLD if parsed.given.get(name, False) is not False]:
        raise UsageError(f"-hold stops the unfinished revocation, and does not go with -{others[0]}")
    api = API(parsed, environ)
    failure = "Cannot put the revocation on hold"
    advice = "The revocation may not be on hold; repeat the command"
    require_level(persistently(partial(cluster_level, api, failure), pause, advice, is_first=True), "-hold")
    report = persistently(partial(_send, api, {"hold": "true"}, new_idempotency_key(), failure), pause, advice)
    retry = Retry(next_line(f"{_WORDS} -continue", parsed))
    show(parsed, with_short_remedies(report), partial(hold_text, retry=retry))
    return 0 if report["RootIDs"] else 1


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
    switches = {each: "true" for each in ("leave-root", "bar", "skip-away") if parsed.switch(each)}
    query = switches if name == "continue" else {name: value} | switches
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
            f"If an unfinished revocation has deleted the {kind}, run: caserver {_WORDS} -continue"
        )
    if len(found) > 1:
        raise CommandFailed(f'Several IDs begin with "{given}"; give one of them: {", ".join(found)}')
    return found[0]


def _revoked(api: API, kind: str) -> dict[str, str]:
    """Return the name for the ID of each host or token of the latest revocation. Asking for a plan changes nothing."""
    with suppress(CommandFailed):  # as when there was no revocation
        plan = _send(api, {"plan": "true"})
        matches = (re.fullmatch(rf"{kind} (?:(\S+) \()?([0-9a-f-]{{36}})\)?", each) for each in plan["Stolen"])
        return {each[2]: (each[1] or "").lower() for each in matches if each}
    return {}


COMMANDS = (
    Command(
        words="revoke",
        description="Make services refuse the leaves of a stolen host, token or key. The leader deletes the host or token, "
        "rotates the root CA, and withdraws the old roots. Before each step, it waits until the other hosts have confirmed "
        "the previous step. The command watches, and names the hosts that block. After their repair, or after Ctrl-C, the "
        "leader goes on by itself; below cluster level 5, repeat the command. "
        "The repetition of a blocked command only gets its result, and says so; after a further theft, run it once more. "
        "A machine that has joined with a JWT stays barred until `caserver readmit`. "
        "If several hosts or tokens were stolen, delete all but one first: one revocation ends the leaves of all of them.\n\n"
        "The command cannot end open connections or TLS sessions, and cannot reach programs that do not reload their roots. Below your "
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
            Flag("continue", "Continue and watch the unfinished revocation. This ends a hold.", takes=Takes.NOTHING),
            Flag("hold", "Let the leader take no further step until -continue.", takes=Takes.NOTHING),
            Flag(
                "skip-away",
                "Do not wait for the holders that are away now; they catch up when they return. This never skips a holder "
                "whose last report was a failure, nor partners, pods or unknown holders.",
                takes=Takes.NOTHING,
            ),
            Flag(
                "force",
                "Do not wait for holders that fail, are silent or are unknown. Their connections may then fail. The command "
                "still waits for healthy workload agents, but not for pods or for an exec_roots that is planned for later. "
                "It applies only while the command runs. Try -skip-away first.",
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
                "Least time that services get to load new files before each of the last steps, and after the withdrawal "
                f"if a holder is unverified. The default is {SETTLE:g}s, or none if all holders are verified. "
                "From cluster level 5 on, the revocation stores it.",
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
