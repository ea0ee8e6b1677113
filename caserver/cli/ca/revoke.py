"""``caserver revoke``: parse the request, send it, and print the result."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

from caserver.cli.ca import revoke_calls as calls
from caserver.cli.ca.command_lines import CONTINUE, Retry, next_line, same_line
from caserver.cli.ca.holder_narrator import progress_shown, teller
from caserver.cli.ca.revoke_narrator import Narrator
from caserver.cli.ca.revoke_request import Hold, Revocation, parse_request, require_form
from caserver.cli.ca.revoke_steps import Run
from caserver.cli.ca.revoke_texts import RevocationPrinter
from caserver.cli.ca.revoke_watch import Watch
from caserver.cli.calls.api import API, api_flags
from caserver.cli.frame.flags import DRY_RUN, Command, Flag, Kind, Parsed, Takes
from caserver.cli.frame.waiting import pause
from caserver.cli.printers.output import format_flag, show
from caserver.client.client import new_idempotency_key
from caserver.common.holder_times import SETTLE

if TYPE_CHECKING:
    from caserver.common.answers.revocation import RevocationStatus


def _run(parsed: Parsed, environ: Mapping[str, str]) -> int:
    require_form(parsed)
    return revoke(parsed, environ, printer=RevocationPrinter(), complete=calls.with_whole_id)


def revoke(
    parsed: Parsed,
    environ: Mapping[str, str],
    *,
    printer: RevocationPrinter,
    complete: Callable[[API, Revocation], Revocation],
) -> int:
    """Run the command. ``complete`` turns the name in a request into one that the servers accept."""
    # A stale read could show the end of the former revocation as the end of this one.
    parsed = replace(parsed, given={**parsed.given, "stale": False})
    request = parse_request(parsed)
    api = API(parsed, environ)
    if isinstance(request, Hold):
        return _hold(parsed, api, printer)
    request = complete(api, request)
    if request.is_plan:
        return _plan(parsed, api, request, printer)
    if calls.leader_finishes(api, request):
        return _watch(parsed, api, request, printer)
    return _take_steps(parsed, api, request, printer)


def _hold(parsed: Parsed, api: API, printer: RevocationPrinter) -> int:
    report = calls.hold(api)
    retry = Retry(next_line(CONTINUE, parsed))
    show(parsed, report, partial(printer.hold, retry=retry))
    return 0 if report["RootIDs"] else 1


def _plan(parsed: Parsed, api: API, request: Revocation, printer: RevocationPrinter) -> int:
    by_leader = calls.leader_finishes(api, request)
    report = calls.plan(api, request, by_leader=by_leader)
    retry = Retry(same_line("caserver revoke", parsed), may_skip=by_leader)
    show(parsed, report, partial(printer.plan, retry=retry, force=request.force))
    return 0


def _watch(parsed: Parsed, api: API, request: Revocation, printer: RevocationPrinter) -> int:
    """Begin the revocation, and watch how the leader finishes it."""
    retry = Retry(next_line(CONTINUE, parsed), may_skip=True)
    key = new_idempotency_key()

    def send(query: Mapping[str, str]) -> RevocationStatus:
        return calls.send(api, query, "" if watch.has_begun else key)

    def last_words() -> str:
        hold = next_line("caserver revoke -hold", parsed)
        return printer.interrupted(retry, hold, force=request.force) if watch.has_begun else calls.UNFINISHED

    narrator = Narrator(teller(parsed), retry, force=request.force)
    watch = Watch(send, partial(calls.read, api), pause, narrator, force=request.force, settle=request.settle)
    with narrator.on_failure(last_words), progress_shown(parsed):
        report = watch.finish(request.query())
    return _conclude(parsed, report, partial(printer.result, retry=retry, told=narrator.waits.told))


def _take_steps(parsed: Parsed, api: API, request: Revocation, printer: RevocationPrinter) -> int:
    """Ask for each step, as a cluster below level 5 needs it."""
    retry = Retry(next_line(CONTINUE, parsed, "settle"))
    narrator = Narrator(teller(parsed), retry, force=request.force)
    run = Run(partial(calls.send, api), pause, narrator, force=request.force, settle=request.settle)
    with narrator.on_failure(lambda: calls.UNFINISHED), progress_shown(parsed):
        report = run.finish(request.query())
    return _conclude(parsed, report, partial(printer.result, retry=retry, told=narrator.waits.told))


def _conclude(parsed: Parsed, report: RevocationStatus, as_text: Callable[[RevocationStatus], str]) -> int:
    show(parsed, report, as_text)
    return 1 if report["RootIDs"] else 0


REVOKE = Command(
    words="revoke",
    description="Make services refuse the leaves of a stolen host, token or key. The leader deletes the host or token, "
    "rotates the root CA, and withdraws the old roots. Before each step, it waits until the other hosts have confirmed "
    "the previous step. The command watches, and names the hosts that block. After their repair, or after Ctrl-C, the "
    "leader goes on by itself; below cluster level 5, repeat the command. "
    "The repetition of a blocked command only gets its result, and says so; after a further theft, run it once more. "
    "A machine that has joined with a JWT stays barred until `caserver readmit`, and so does the name of the host for "
    "`invite -ensure`. "
    "If several hosts or tokens were stolen, delete all but one first: one revocation ends the leaves of all of them.\n\n"
    "The command cannot end open connections or TLS sessions, and cannot reach programs that do not reload their roots. Below your "
    "company's root or with Vault, the root stays: the thief gets no new leaves, and the command says when the stolen "
    "leaves expire. The exit code is 1 while the revocation is unfinished.",
    example="caserver revoke -host=web-1",
    flags=api_flags(
        Flag("host", "Name or ID of a stolen host.", takes=Takes.ONE, placeholder="name", kind=Kind.WORD),
        Flag(
            "service",
            "Service whose key was copied. Its hosts keep working, and make new keys; a program that sends its own CSR "
            "needs a new key from you. If the key of a host or a token was stolen, too, use -host or -accessor-id.",
            takes=Takes.ONE,
            placeholder="name",
            kind=Kind.SERVICE,
        ),
        Flag(
            "accessor-id",
            "Accessor ID of a stolen token. Give its legitimate users another token first.",
            takes=Takes.ONE,
            placeholder="id",
            kind=Kind.WORD,
        ),
        Flag(
            "bar",
            "With the token of a login: also refuse all JWTs of its subject, until `caserver readmit`. A subject may be "
            "a whole role, whose honest users are then refused, too.",
            takes=Takes.NOTHING,
        ),
        Flag("all", "The keys of the CA were stolen: distrust and withdraw all present roots.", takes=Takes.NOTHING),
        Flag("continue", "Continue and watch the unfinished revocation. This ends a hold.", takes=Takes.NOTHING),
        Flag("hold", "Let the leader take no further step until -continue.", takes=Takes.NOTHING),
        Flag(
            "skip-away",
            "Go on without the holders that are offline now, including leaves that were fetched by hand. This never skips "
            "a failing holder, a partner, a pod or a Secret.",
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
    run=_run,
)
COMMANDS = (REVOKE,)
