"""``caserver doctor``: check the whole CA, or find out why services reject a certificate."""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping
from functools import partial

from caserver.cli.ca.checkup import Checkup
from caserver.cli.ca.connect_ca import text_of
from caserver.cli.ca.doctor_printer import DoctorPrinter, Examination, one_line
from caserver.cli.ca.first_election import wait_for_first_election
from caserver.cli.ca.outcome import WAIT_FLAG, await_outcome, longest_wait
from caserver.cli.calls.api import API, api_flags
from caserver.cli.files.folder_check import check_folder
from caserver.cli.frame.flags import Command, Flag, Kind, Parsed, UsageError
from caserver.cli.printers import progress
from caserver.cli.printers.output import format_flag
from caserver.common.text.fields import Secret
from caserver.common.text.quoting import printable
from caserver.pki.checks import Check
from caserver.pki.post_quantum.parameters import CLASSICAL, LEAF_KEY_CHOICES, LEAF_KEY_TYPES, SETS

_SUBJECTS = ("tls", "cert", "csr")  # flags that name what is checked in place of the CA


def doctor(
    parsed: Parsed, environ: Mapping[str, str], *, first_look: Callable[[Parsed, API], Checkup], printer: DoctorPrinter
) -> int:
    """Check the CA or the subject of the flags, and return the exit code."""
    _check_flags(parsed)
    wait = longest_wait(parsed)
    api = API(parsed, environ)
    checkup = first_look(parsed, api)
    found = _examine_subject(parsed, api, checkup) or _examine_ca(api, environ, checkup, wait)
    printer.result(parsed, found)
    return 0 if found.is_healthy else 1


def _look_after_start(parsed: Parsed, api: API) -> Checkup:
    if not any(map(parsed.text, _SUBJECTS)):
        wait_for_first_election(api)
    return Checkup(api)


def _examine_subject(parsed: Parsed, api: API, checkup: Checkup) -> Examination | None:
    """Return None if the flags name no subject, or if the CA has no root to compare it with."""
    key = Secret(text_of(parsed.text("key"), "-key", may_be_der=True)) if parsed.text("key") else None
    if not (checkup.facts.bundle["Roots"] and any(map(parsed.text, _SUBJECTS))):
        return None
    from caserver.cli.ca.doctor_subjects import check_subject  # noqa: PLC0415 - loads the certificate library

    return check_subject(parsed, key, api, checkup)


def _examine_ca(api: API, environ: Mapping[str, str], checkup: Checkup, wait: float) -> Examination:
    checkup, judgement = await_outcome(checkup, wait, _show_pending)
    of_folder = () if checkup.refusal else check_folder(api, environ)  # its request would be refused, too
    checks = [*judgement.checks, *of_folder]
    return Examination(judgement._replace(checks=checks), checkup.facts.now)


def _show_pending(fault: Check, seconds: float) -> None:
    progress.update(f"Waiting up to {seconds:g} s to see whether a new fault ends: {printable(fault.code)}")


def _check_flags(parsed: Parsed) -> None:
    """Raise UsageError for flags of which some would be ignored, and warn of empty ones."""
    if parsed.text("csr") and (parsed.text("tls") or parsed.text("cert")):
        raise UsageError("check -csr alone")
    if parsed.text("key") and not (parsed.text("cert") or parsed.text("csr")):
        raise UsageError("-key needs -cert or -csr")
    if parsed.given.keys() & {"trial", "trial-leaf"}:
        _check_trial_flags(parsed)
    for each in _SUBJECTS:
        if parsed.given.get(each) == "":  # not an error: scripts pass optional values this way
            sys.stderr.write(f"Warning: -{each} is empty, so it is not checked\n")


def _check_trial_flags(parsed: Parsed) -> None:
    root, leaf = parsed.text("trial"), parsed.given.get("trial-leaf", CLASSICAL)
    if "trial" not in parsed.given:
        raise UsageError("-trial-leaf needs -trial, which names the key type of the root")
    if root not in SETS:
        raise UsageError(f'-trial="{one_line(root[:40])}" is not known; use one of {", ".join(SETS)}')
    if leaf not in LEAF_KEY_TYPES:
        raise UsageError(f'-trial-leaf="{one_line(str(leaf)[:40])}" is not known; use {LEAF_KEY_CHOICES}')
    if not parsed.text("tls") or parsed.text("cert"):
        raise UsageError("-trial needs -tls=host:port, and presents its own certificates in place of -cert")


DOCTOR = Command(
    words="doctor",
    description="Find out what is wrong, when it breaks and what to do. Without -tls, -cert or -csr, the command checks "
    "the whole CA: servers, provider, chains, clocks, expiry, and the reports of the workload agents. The servers "
    "make a trial signature, and fetch the keys of each auth method. The command also says whether "
    "a revocation would finish now, and how long it would take. In a new cluster, `caserver doctor` waits up to 30 s for the first election.\n\n"
    "The exit code is 1 if a check fails, or if a new fault has not ended within -wait. "
    "Missing ACLs, HTTPS, backups or servers are only warnings, and a warning does "
    "not change the exit code.",
    example="caserver doctor -tls=payments.internal:8443",
    flags=api_flags(
        Flag(
            "tls",
            "Check the certificate and the roots of a service. With -cert and -key, also check whether it accepts yours. "
            "A web server that refuses clients only after the handshake gets the request HEAD /.",
            placeholder="host:port",
            kind=Kind.ADDRESS,
        ),
        Flag(
            "server-name",
            "Name that clients of -tls ask for (SNI) and verify. The default is the host. An IP address or "
            "localhost is compared with the names of the leaf only if you give it here.",
            placeholder="name",
            kind=Kind.HOST,
        ),
        Flag("cert", "Check the leaf and the chain in this file.", placeholder="file", kind=Kind.READ),
        Flag("csr", "Check this certificate signing request as the CA does.", placeholder="file", kind=Kind.READ),
        Flag("key", "Private key that must belong to -cert or -csr.", placeholder="file", kind=Kind.READ),
        Flag(
            "trial",
            "Only check whether -tls would accept a root of this key type: mldsa-44, mldsa-65 or mldsa-87. It needs operator:write.",
            placeholder="type",
            kind=Kind.WORD,
        ),
        Flag("trial-leaf", "Key type of the leaves in -trial. The default is ec.", placeholder="type", kind=Kind.WORD),
        WAIT_FLAG,
        format_flag("table", "json"),
    ),
    run=partial(doctor, first_look=_look_after_start, printer=DoctorPrinter()),
)
COMMANDS = (DOCTOR,)
