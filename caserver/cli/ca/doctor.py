"""``caserver connect ca doctor``: check the whole CA, or find out why services reject a certificate."""

from __future__ import annotations

import sys
from collections.abc import Mapping
from datetime import datetime
from functools import partial
from typing import TYPE_CHECKING

from caserver.cli.ca.checkup import Checkup, label
from caserver.cli.ca.connect_ca import text_of
from caserver.cli.ca.first_election import wait_for_first_election
from caserver.cli.ca.notices import health_document
from caserver.cli.ca.older_facts import ALGORITHMS
from caserver.cli.ca.outcome import WAIT_FLAG, await_outcome, longest_wait
from caserver.cli.calls.api import API, api_flags
from caserver.cli.files.folder_check import check_folder
from caserver.cli.files.folder_check_names import FOLDER
from caserver.cli.frame.flags import Command, CommandFailed, Flag, Kind, Parsed, UsageError
from caserver.cli.frame.style import is_released
from caserver.cli.printers.colour import Colour, padded, paint
from caserver.cli.printers.output import counted, format_flag, left, show, with_short_remedies
from caserver.common.net.host_port import PORT_MAX
from caserver.common.text.fields import Secret
from caserver.health.algorithms import KEY_EXCHANGE
from caserver.health.judgement import Judgement
from caserver.health.trials import SIGNING
from caserver.pki.checks import Check, as_documents
from caserver.pki.post_quantum.parameters import CLASSICAL, LEAF_KEY_CHOICES, LEAF_KEY_TYPES, NEWER_LIBRARY, SETS

if TYPE_CHECKING:
    from caserver.client.probe import Handshake, Probe
    from caserver.pki.diagnosis import TrustBundle

_OTHER_SITE = "If the port serves several sites, first give the name of the service in -server-name"
_SUBJECTS = ("tls", "cert", "csr")  # flags that name what is checked in place of the CA
_INFORMING = (KEY_EXCHANGE, SIGNING, FOLDER)
_ASKING = 5  # seconds by which a later answer of the server is ahead of the first one


def _doctor(parsed: Parsed, environ: Mapping[str, str]) -> int:
    _check_flags(parsed)
    wait = longest_wait(parsed)
    api = API(parsed, environ)
    if not (is_released() or any(map(parsed.text, _SUBJECTS))):
        wait_for_first_election(api)
    checkup = Checkup(api)
    key = Secret(_read(parsed, "key")) if parsed.text("key") else None
    if checkup.roots.json()["Roots"] and any(map(parsed.text, _SUBJECTS)):
        return _report(parsed, [checkup.clock, *_check_subject(parsed, key, api, checkup)], checkup.now, {})
    checkup, judgement = await_outcome(api, checkup, wait)
    checks = [*judgement.checks, *check_folder(api, environ)]
    if is_released():  # scripts rely on its lines, so it leaves out the later ones that only inform
        checks = [check for check in checks if check.remedy or check.name not in _INFORMING]
    return _report(parsed, checks, checkup.facts.now, judgement.unread)


def _check_subject(parsed: Parsed, key: Secret | None, api: API, checkup: Checkup) -> list[Check]:
    """Check the service, the certificate or the CSR that the flags name."""
    from caserver.pki import diagnosis  # noqa: PLC0415 - loads the certificate library, which is slow

    headers, bundle, now = checkup.roots.headers, checkup.bundle(), checkup.now
    if parsed.text("trial"):
        return _check_trial(parsed, api, has_mldsa_root=checkup.has_mldsa_root)
    if parsed.text("tls"):
        return _check_service(parsed, key, _with_distrusted(api, bundle), now, has_mldsa_root=checkup.has_mldsa_root)
    if parsed.text("cert"):
        return diagnosis.check_certificate(_read(parsed, "cert"), _with_distrusted(api, bundle), now, key=key)
    datacenter = api.get("Error reading the datacenter", "/v1/connect/ca/status")["Datacenter"]
    csr, domain = _read(parsed, "csr"), bundle.trust_domain
    domains = tuple(filter(None, headers.get("X-Caserver-Leaf-Domains", "").split(",")))
    granted = _granted_names(api) if "X-Caserver-Grants" in headers else {}
    types = api.get("Error reading the key types", ALGORITHMS) if checkup.has_mldsa_root else {}
    return diagnosis.check_csr(
        csr,
        trust_domain=domain,
        datacenter=datacenter,
        domains=domains,
        granted=granted,
        key=key,
        key_type_of=lambda service: types.get("Services", {}).get(service, types.get("Leaves", "")),
    )


def _check_trial(parsed: Parsed, api: API, *, has_mldsa_root: bool) -> list[Check]:
    from caserver.cli.ca.doctor_trial import WARNINGS, check_trial, fetch_trial  # noqa: PLC0415 - as above

    probe, leaf = _probe(parsed), parsed.text("trial-leaf")
    trial = fetch_trial(api, parsed.text("trial"), "" if leaf == CLASSICAL else leaf)
    explain = partial(_check_failure, has_mldsa_root=has_mldsa_root)
    result = check_trial(partial(_shake, parsed, probe), trial, parsed.text("tls"), explain)
    return [result] if is_released() else [result, *WARNINGS]  # for scripts, a warning means an unchecked program


def _granted_names(api: API) -> dict[str, list[str]]:
    grants = api.get("Error reading the grants", "/v1/connect/ca/services")["Services"]
    return {each["Service"]: [*each["DNSNames"], *each["IPAddresses"]] for each in grants}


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
        raise UsageError(f'-trial="{_one_line(root[:40])}" is not known; use one of {", ".join(SETS)}')
    if leaf not in LEAF_KEY_TYPES:
        raise UsageError(f'-trial-leaf="{_one_line(str(leaf)[:40])}" is not known; use {LEAF_KEY_CHOICES}')
    if not parsed.text("tls") or parsed.text("cert"):
        raise UsageError("-trial needs -tls=host:port, and presents its own certificates in place of -cert")


def _with_distrusted(api: API, bundle: TrustBundle) -> TrustBundle:
    """Mark the roots that ``ready`` reports as distrusted; it needs no token."""
    from msgspec.structs import replace  # noqa: PLC0415 - as above

    problems = health_document(api, "/v1/status/ready")["Degraded"] if len(bundle.roots) > 1 else ()
    reasons = " ".join(each["Reason"] for each in problems if each["Code"] == "RootDistrusted")
    return replace(bundle, distrusted=tuple(root.id for root in bundle.roots if root.id in reasons))


def _read(parsed: Parsed, flag: str) -> str:
    return text_of(parsed.text(flag), f"-{flag}", may_be_der=True)


def _check_service(
    parsed: Parsed, key: Secret | None, bundle: TrustBundle, now: datetime, *, has_mldsa_root: bool
) -> list[Check]:
    """Check the certificate and the roots of the service at -tls."""
    from cryptography.hazmat.primitives.serialization import Encoding  # noqa: PLC0415 - as above

    from caserver.pki import diagnosis, peer_roots  # noqa: PLC0415

    if bool(parsed.text("cert")) != (key is not None):
        raise UsageError("to present a certificate to -tls, give both -cert and -key")
    address, own = parsed.text("tls"), _read(parsed, "cert") if key else ""
    probe = _probe(parsed)
    chain, request, error = _connect(parsed, probe, own, key)
    if error is not None and not chain:
        return [_check_failure(error, address, has_mldsa_root=has_mldsa_root)]
    checks = diagnosis.check_certificate(chain, bundle, now, server_name=_server_name(parsed))
    if checks[0].remedy and not parsed.text("server-name"):  # it has shown no leaf of this mesh
        checks[0] = checks[0]._replace(remedy=f"{checks[0].remedy}. {_OTHER_SITE}")
    acceptance = []
    if key and (request or error):
        acceptance = [diagnosis.check_acceptance(error, address, now, diagnosis.check_certificate(own, bundle, now))]

    def accepts(other: peer_roots.Chain) -> bool:
        again, _, refusal = _connect(
            parsed, probe, "".join(each.public_bytes(Encoding.PEM).decode() for each in other), key
        )
        if refusal is not None and not again:  # it has not seen our chain
            raise refusal
        return refusal is None

    try:
        found = peer_roots.check_peer_roots(
            bundle, now, request=request, served_pem=chain, own_pem="" if error else own, accepts=accepts
        )
    except OSError as exc:
        found = [diagnosis.check_connection(exc, address)]
    doubted = {each.name for each in found}
    return [*checks, *(each for each in acceptance if each.name not in doubted), *found]


def _check_failure(error: OSError, address: str, *, has_mldsa_root: bool) -> Check:
    """Explain a failed handshake. A healthy service with an ML-DSA leaf ends it if our own library lacks ML-DSA."""
    from caserver.pki.diagnosis import check_connection  # noqa: PLC0415 - as above
    from caserver.pki.post_quantum.library import own_library  # noqa: PLC0415

    found = check_connection(error, address)
    if has_mldsa_root and "HANDSHAKE_FAILURE" in str(getattr(error, "reason", "")) and not own_library().has_mldsa:
        cause = f"this command has {own_library().version}, so it cannot check a service with an ML-DSA leaf"
        return found._replace(
            result=f"{found.result}; {cause}", remedy=f"{NEWER_LIBRARY}. If it fails again, {found.remedy}"
        )
    return found


def _server_name(parsed: Parsed) -> str:
    return parsed.text("server-name") or parsed.text("tls").rpartition(":")[0].strip("[]")


def _probe(parsed: Parsed) -> Probe:
    from caserver.client.probe import Probe  # noqa: PLC0415 - as above

    host, _, port = parsed.text("tls").rpartition(":")
    if "/" in host or not (port.isdecimal() and 0 < int(port) <= PORT_MAX):  # the system would wrap a larger one
        raise UsageError(f'cannot connect to "{parsed.text("tls")}": use -tls=host:port')
    return Probe((host.strip("[]"), int(port)))


def _connect(parsed: Parsed, probe: Probe, own: str, key: Secret | None) -> tuple[str, bytes, OSError | None]:
    """Return the certificates (PEM) that a TLS server presents, its request for ours, and why it ended the connection."""
    from caserver.client.probe import UnusableIdentity  # noqa: PLC0415 - as above

    try:
        found = _shake(parsed, probe, own, key)
    except UnusableIdentity as exc:
        raise CommandFailed(f"Cannot use -cert with -key: {exc}\n{_identity_remedy(own)}") from exc
    return found.chain, found.request, found.error


def _identity_remedy(own: str) -> str:
    from caserver.pki.diagnosis import has_mldsa_key  # noqa: PLC0415 - as above
    from caserver.pki.post_quantum.library import own_library  # noqa: PLC0415

    if has_mldsa_key(own) and not own_library().has_mldsa:
        return f"{own_library().version} cannot present an ML-DSA leaf; {NEWER_LIBRARY}"
    return "Check them first, without -tls"


def _shake(parsed: Parsed, probe: Probe, own: str, key: Secret | None) -> Handshake:
    try:
        return probe.shake(_server_name(parsed), own, key, waits=key is not None)
    except ValueError as exc:
        name = (
            f', and a valid name in -server-name="{parsed.text("server-name")}"' if parsed.text("server-name") else ""
        )
        raise UsageError(f'cannot connect to "{parsed.text("tls")}": use -tls=host:port{name}') from exc


def _report(parsed: Parsed, checks: list[Check], now: datetime, unread: Mapping[str, str]) -> int:
    """Print the checks and return the exit code."""
    healthy = not any(each.remedy and not each.is_warning for each in checks)
    document = {
        "Healthy": healthy,
        "Checks": with_short_remedies(as_documents(checks)),
        "NotChecked": [{"Subject": subject, "Reason": reason} for subject, reason in unread.items()],
    }
    show(parsed, document, lambda _: "".join(_lines(each, now) for each in checks) + _ending(checks, unread))
    return 0 if healthy else 1


def _ending(checks: list[Check], unread: Mapping[str, str]) -> str:
    if is_released():
        return ""
    mark = padded(paint("?", Colour.WARNING), 6)
    lines = (f"{mark}{'not checked':13}{_one_line(f'{subject}: {reason}')}\n" for subject, reason in unread.items())
    return "".join(lines) + _verdict(checks, unread)


def _verdict(checks: list[Check], unread: Mapping[str, str]) -> str:
    judgement = Judgement(checks, unread)
    if judgement.word == "unknown":
        return f"\n{paint(judgement.headline, Colour.WARNING)}\n"
    warnings = sum(each.is_warning for each in checks)
    if failures := sum(bool(each.remedy) for each in checks if not each.is_warning):
        text = counted(failures, "problem") + (f" and {counted(warnings, 'warning')}" if warnings else "")
        return f"\n{paint(f'Found {text}.', Colour.BAD)} Each line with -> says what to do.\n"
    if warnings:
        return f"\n{paint('No check has failed', Colour.WARNING)}, but read the {counted(warnings, 'warning')} above.\n"
    return f"\n{paint('All checks have passed.', Colour.GOOD)}\n"


def _lines(check: Check, now: datetime) -> str:
    """Return one line for a check, and a second one with the remedy if something is wrong."""
    text = f"{padded(label(check), 6)}{check.name:13}{_one_line(check.result)}"
    if check.fails_at is not None:
        is_broken = (check.fails_at - now).total_seconds() <= _ASKING
        text += " (broken now)" if is_broken else f" (breaks in {left(check.fails_at.isoformat(), now)})"
    return text + (f"\n{'':19}-> {_one_line(check.remedy)}\n" if check.remedy else "\n")


def _one_line(text: str) -> str:
    """Replace control characters: terminals obey them, and a foreign certificate may contain some."""
    return "".join(each if each.isprintable() else "?" for each in text.replace("\n", "; "))


COMMANDS = (
    Command(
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
                "Check the certificate and the roots of a service. With -cert and -key, also check whether it accepts yours.",
                placeholder="host:port",
                kind=Kind.ADDRESS,
            ),
            Flag(
                "server-name",
                "Name that clients of -tls ask for (SNI) and verify. The default is the host.",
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
            Flag(
                "trial-leaf", "Key type of the leaves in -trial. The default is ec.", placeholder="type", kind=Kind.WORD
            ),
            WAIT_FLAG,
            format_flag("table", "json"),
        ),
        run=_doctor,
    ),
)
