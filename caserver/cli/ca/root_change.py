"""``caserver roots`` csr, install-chain, renew-intermediate, distrust and withdraw, and ``rotate undo``."""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from http import HTTPStatus
from typing import TYPE_CHECKING

from caserver.cli.ca.change import ALLOW_WITHDRAWN, FORMAT, WITHOUT_CROSS_SIGNING, Change, exit_code, plan_in
from caserver.cli.ca.connect_ca import text_of
from caserver.cli.ca.consent import CONSENT, Waiting
from caserver.cli.ca.plan_texts import PlanPrinter
from caserver.cli.calls import routes
from caserver.cli.calls.api import API, api_flags
from caserver.cli.calls.retries import patiently
from caserver.cli.frame.failures import Action, ActionFailed, Phrase
from caserver.cli.frame.flags import DRY_RUN, Command, Flag, Kind, Parsed, Takes, UsageError
from caserver.cli.frame.waiting import pause
from caserver.cli.printers.output import as_json, complain, escaped, say, warn
from caserver.client import ClientError, UnexpectedResponse
from caserver.common.former_sentences.notes import notes_of
from caserver.common.note_codes import NoteCode
from caserver.common.notes import Note
from caserver.common.text import forms

if TYPE_CHECKING:
    from caserver.common.answers.ca import Plan

_SHORTEN_WAIT = 7  # seconds; a workload agent may pause for 5 s before it lets a program load new files
_WARNING_WAIT = 5  # seconds in which an operator can stop a withdrawal
_NO_REASON_TO_STOP = (
    NoteCode.BACK_UP_AFTERWARDS,
    NoteCode.PARTNERS_DROP_ROOT,
    NoteCode.PODS_KEEP_OLD_ROOTS,
    NoteCode.SECRETS_LOAD_LATE,
    NoteCode.REFUSAL_ADVISES,  # the refusal follows
)
_REFUSED = (HTTPStatus.BAD_REQUEST, HTTPStatus.FORBIDDEN, HTTPStatus.CONFLICT)  # also by an older release or level
_NOW = Flag(
    "now",
    f"Do not warn first, wait for partners, or shorten chains {_SHORTEN_WAIT} s before. Java services may then reject peers for a moment.",
    takes=Takes.NOTHING,
)


def _run(parsed: Parsed, environ: Mapping[str, str], printer: PlanPrinter, change: Change, done: str) -> int:
    waiting = Waiting(parsed)
    api = API(parsed, environ, read_timeout=waiting.read_timeout)
    with waiting.notice():
        plan = change.send(api)
    printer.change(parsed, plan, done)
    return exit_code(plan)


def _csr(parsed: Parsed, environ: Mapping[str, str]) -> int:
    query = {"discard": "true"} if parsed.switch("discard") else {}
    if "subject" in parsed.given:  # an empty one may be an empty variable of a script; the server refuses it
        query["subject"] = parsed.text("subject")
    made = API(parsed, environ).ask(Phrase("Error with the CSR"), routes.PUT_CA_CSR, query=query)
    warn(made.get("Warnings") or [])
    if parsed.text("format") == "json":
        say(as_json(made))
    else:
        say(made["CSR"].rstrip() or "CSR discarded!")
    return 0


def _install_chain(parsed: Parsed, environ: Mapping[str, str], printer: PlanPrinter) -> int:
    from caserver.pki.given_chain import read_chain  # noqa: PLC0415 - too slow for `rotate` and -h

    if not parsed.arguments:
        raise UsageError("name the file with the certificates: caserver roots install-chain chain.pem")
    chain: list[str] = []
    for name in parsed.arguments:
        text = text_of(name, "chain", may_be_der=True)
        try:
            chain += read_chain(text)  # a key in the file stays on this machine
        except ValueError as exc:
            raise ActionFailed(Action("parse {name}", name=name), exc) from exc
        if ignored := forms.ignored(text):
            complain(f"Warning: {name}: {ignored}")
    change = Change.parse(parsed, routes.PUT_CA_INSTALL_CHAIN, chain="".join(chain).encode())
    return _run(parsed, environ, printer, change, "Chain installed!")


def _renew(parsed: Parsed, environ: Mapping[str, str], printer: PlanPrinter) -> int:
    change = Change.parse(parsed, routes.PUT_CA_RENEW_INTERMEDIATE)
    return _run(parsed, environ, printer, change, "Intermediate renewed!")


def _undo(parsed: Parsed, environ: Mapping[str, str], printer: PlanPrinter) -> int:
    change = Change.parse(parsed, routes.PUT_CA_UNDO)
    return _run(parsed, environ, printer, change, "Returned to the former root!")


def _distrust(parsed: Parsed, environ: Mapping[str, str], printer: PlanPrinter) -> int:
    if len(parsed.arguments) > 1:
        raise UsageError("name one root, or none for the active root")
    if parsed.arguments:
        root = parsed.arguments[0]
    else:  # name it, so that a repeated request does not replace the next root
        root = API(parsed, environ).ask(Action("read CA roots"), routes.GET_CA_ROOTS)["ActiveRootID"]
    change = Change.parse(parsed, routes.PUT_CA_DISTRUST, root=root)
    return _run(parsed, environ, printer, change, "Root distrusted!")


def _withdraw(parsed: Parsed, environ: Mapping[str, str], printer: PlanPrinter) -> int:
    if len(parsed.arguments) != 1:
        raise UsageError("name one root by its ID; `caserver roots` lists them")
    root = parsed.arguments[0]
    change = Change.parse(parsed, routes.PUT_CA_WITHDRAW, root=root)
    if not (change.is_plan or parsed.switch(_NOW.name)):
        notes = _warn_first(API(parsed, environ), root)
        delays = (int(note.value("seconds")) for note in notes if note.code is NoteCode.SECRETS_LOAD_LATE)
        _shorten_chains(API(parsed, environ), root, max(delays, default=_SHORTEN_WAIT))
    return _run(parsed, environ, printer, change, "Root withdrawn!")


def _warn_first(api: API, root: str) -> list[Note]:
    plan = _prepare_withdrawal(api, root, "plan", Action("plan the withdrawal"))
    notes = notes_of(plan.get("Warnings"), plan.get("WarningCodes")) if plan else []
    if lines := [f"  {note}" for note in notes if note.code not in _NO_REASON_TO_STOP]:
        head = f"The withdrawal begins in {_WARNING_WAIT} s; press Ctrl-C to keep the root. Warnings:"
        complain("\n".join([head, *lines]))
        pause(_WARNING_WAIT)
    return notes


def _shorten_chains(api: API, root: str, seconds: int) -> None:
    plan = _prepare_withdrawal(api, root, "shorten", Action("shorten chains"))
    if plan and plan.get("Effect") == "store":
        complain(f"Chains shortened. Waiting {seconds} s until services have loaded them.")
        pause(seconds)


def _prepare_withdrawal(api: API, root: str, step: str, action: Action) -> Plan | None:
    """Take a step before a withdrawal, and return its escaped plan; None if the server refuses the step."""
    route = routes.PUT_CA_WITHDRAW
    query = {**api.query, "root": root, step: "true"}
    try:
        answer = patiently(partial(api.client.call, route.method, route.path, query=query), pause)
    except ClientError as exc:
        if isinstance(exc, UnexpectedResponse) and exc.status in _REFUSED:  # the withdrawal reports a wrong request
            return None
        failure = Phrase(
            "{action}; the root is still trusted, so repeat the command in {seconds} s",
            action=action,
            seconds=_SHORTEN_WAIT,
        )
        raise ActionFailed(failure, exc) from exc
    return escaped(plan_in(answer))


def commands(printer: PlanPrinter) -> tuple[Command, ...]:
    """Return the commands of this module with a printer."""
    return (
        Command(
            words="roots csr",
            description="Print the CSR for an intermediate below your company's root. The private key stays in the cluster or in the HSM. "
            "The command prints the same CSR until you run `caserver roots install-chain`.",
            example="caserver roots csr > mesh.csr",
            flags=api_flags(
                Flag(
                    "discard", "Erase the key instead; a certificate for that key becomes useless.", takes=Takes.NOTHING
                ),
                Flag(
                    "subject",
                    'Subject that the company requires, as "/C=DE/O=Example/CN=Mesh CA" or "CN=Mesh CA,O=Example,C=DE". '
                    "Without CN, a unique CN is added. If a CSR is pending already, the new CSR has the same key.",
                    placeholder="name",
                    kind=Kind.TEXT,
                ),
                FORMAT,
            ),
            run=_csr,
        ),
        Command(
            words="roots install-chain",
            usage="[options] <file>...",
            arguments=Kind.READ,
            description="Install the intermediate that your company has issued for the CSR. The files must also "
            "hold every CA above the intermediate, including the root. They may be in any order, as PEM, DER or PKCS#7. If the "
            "root is the same as before, the trust bundle does not change.",
            example="caserver roots install-chain -dry-run mesh.crt company.crt",
            flags=api_flags(DRY_RUN, WITHOUT_CROSS_SIGNING, ALLOW_WITHDRAWN, FORMAT),
            run=partial(_install_chain, printer=printer),
        ),
        Command(
            words="roots renew-intermediate",
            description="Replace the intermediate in Vault below the same root.",
            flags=api_flags(DRY_RUN, FORMAT),
            run=partial(_renew, printer=printer),
        ),
        Command(
            words="rotate undo",
            description="Activate the former root again. The key of that root must be in the cluster or the HSM. So undo can "
            "reverse a move to Vault, but not a move away from Vault. Other settings stay. A second undo returns to the present root.",
            example="caserver rotate undo -dry-run",
            flags=api_flags(DRY_RUN, *CONSENT, FORMAT),
            run=partial(_undo, printer=printer),
        ),
        Command(
            words="roots distrust",
            usage="[options] [<root>]",
            arguments=Kind.TEXT,
            description="Erase the compromised key of a root. Without an argument, this is the active root, and a new "
            "root replaces it. Services still trust the old root until you run `caserver roots withdraw`.",
            example="caserver roots distrust -dry-run",
            flags=api_flags(DRY_RUN, FORMAT),
            run=partial(_distrust, printer=printer),
        ),
        Command(
            words="roots withdraw",
            usage="[options] <root>",
            arguments=Kind.TEXT,
            description="Remove a former root from the trust bundle now. Leaves under that root then stop working. -dry-run shows which "
            "services break.\n\nIf you withdraw your company's root, or a root that it has cross-signed, the cluster cannot use the "
            "company's root for a time. That lasts until every intermediate that the cluster had below the company's root has "
            "expired; -dry-run names the date.",
            example="caserver roots withdraw -dry-run 5a:1f:09:b2",
            flags=api_flags(DRY_RUN, _NOW, FORMAT),
            run=partial(_withdraw, printer=printer),
        ),
    )


COMMANDS = commands(PlanPrinter())
