"""``caserver connect ca status`` and ``leaves``: which services have leaves under which root, and how far a rotation is."""

from __future__ import annotations

import json
import sys
from collections.abc import Callable, Mapping
from datetime import datetime
from http import HTTPStatus
from typing import Any

from caserver.cli.ca.holders import listed
from caserver.cli.ca.notices import problems_of_leader, unfinished_revocation
from caserver.cli.calls.api import API, api_flags
from caserver.cli.frame.flags import Command, CommandFailed, Flag, Kind, Parsed, Takes
from caserver.cli.frame.garbage import collect_as_usual
from caserver.cli.frame.style import is_released
from caserver.cli.frame.waiting import pause
from caserver.cli.printers import progress
from caserver.cli.printers.colour import Colour, paint
from caserver.cli.printers.output import (
    as_json,
    complain,
    emit,
    escaped,
    format_flag,
    left,
    say,
    server_now,
    show,
    table,
    warn,
    with_short_remedies,
)
from caserver.cli.printers.streams import flush, write
from caserver.client import Answer, UnexpectedResponse
from caserver.common.text.fields import ROOT_ID_SHOWN
from caserver.common.text.times import format_time
from caserver.health.holders import revocation_facts

_STATUS = "/v1/connect/ca/status"
_FAILURE = "Error querying the status of the CA"
_REDRAW = "10s"  # longest wait for news, because the remaining times change
_RETRY = 1.0  # seconds
_BAR = 50  # characters
_MOVING = ("", "Moving", "Loading", "NoNewLeaf", "Pod")  # reasons of holders whose next leaf ends the wait
_NOT_COUNTED = "the release of this server does not count holders"


def _status(parsed: Parsed, environ: Mapping[str, str]) -> int:
    api, is_json = API(parsed, environ), parsed.text("format") == "json"
    if parsed.switch("watch"):
        collect_as_usual()
        with progress.shown_on(sys.stdout, stays=True):
            watch(api, pause, as_json=is_json)
    if not is_released():
        from caserver.cli.ca.verdict import EXIT_CODES, Verdict  # noqa: PLC0415 - the other commands need no checks

        verdict = Verdict(api)
        emit(as_json(verdict.document()) if is_json else verdict.text())
        return EXIT_CODES[verdict.word]
    answer = api.call(_FAILURE, "GET", _STATUS, query={"stale": ""})  # it must work without a leader, too
    show(parsed, answer.json(), lambda _: _page(api, answer))
    warn(problems_of_leader(api) if answer.json().get("Leader") else [])
    return 0


def _page(api: API, answer: Answer) -> str:
    document = escaped(answer.json())
    revocation = unfinished_revocation(api) if document.get("Revoking") and document["Leader"] else {}
    return status_text(document, server_now(answer.headers), escaped(revocation))


def watch(api: API, pause: Callable[[float], None], *, as_json: bool = False) -> None:
    """Show every change until interrupted: redraw a terminal; otherwise, or with ``as_json``, print a line.

    The asked server answers from its own state, so that the loss of the leader shows at once. ``pause`` waits for seconds.
    """
    index, shown, is_lost = "", "", False
    while True:
        try:
            answer = api.call(_FAILURE, "GET", _STATUS, query={"stale": "", "index": index, "wait": _REDRAW})
            if not is_released():
                shown = _show_verdict(api, answer, shown, as_json=as_json)
        except CommandFailed as exc:
            if not (index or is_lost) or _is_refusal(exc):
                raise
            if not is_lost:
                complain(str(exc).partition("\n")[0] + "\nTrying again until the server answers.")
            if not as_json:
                progress.update("Unknown: no server answers.", line="")  # the last verdict may no longer hold
            index, shown, is_lost = "", "", True  # a server that was restarted counts anew
            pause(_RETRY)
            continue
        index, is_lost = answer.headers["X-Consul-Index"], False
        if is_released():
            shown = _show_released(api, answer, shown, as_json=as_json)
        flush()


def _show_verdict(api: API, answer: Answer, shown: str, *, as_json: bool) -> str:
    """Show the state of a watch. ``shown`` is the last line for a pipe; return the new one."""
    from caserver.cli.ca.verdict import Verdict  # noqa: PLC0415 - as above

    verdict = Verdict(api, answer.json())
    if as_json:
        if (line := json.dumps(verdict.document())) != shown:
            emit(line)
        return line
    line = f"{verdict.headline} {status_line(answer.json())}"
    progress.update(verdict.text(), line="" if line == shown else _timed(line, answer))
    return line


def _show_released(api: API, answer: Answer, shown: str, *, as_json: bool) -> str:
    document = answer.json()
    if as_json:
        emit(json.dumps(document))
        return shown
    if sys.stdout.isatty():
        return _redraw(shown, _page(api, answer))
    if (line := status_line(escaped(document))) != shown:
        say(_timed(line, answer))
    return line


def _timed(line: str, answer: Answer) -> str:
    now = server_now(answer.headers)
    return f"{format_time(now)} {line}" if now else line


def _is_refusal(failure: CommandFailed) -> bool:
    """Return whether trying again is useless."""
    cause = failure.__cause__
    return isinstance(cause, UnexpectedResponse) and cause.status < HTTPStatus.INTERNAL_SERVER_ERROR


def _redraw(shown: str, text: str) -> str:
    """Replace the text that was shown last; return the new one."""
    import shutil  # noqa: PLC0415 - loads slowly

    width, height = shutil.get_terminal_size()
    lines = [line[:width] for line in text.splitlines()][: height - 1]  # a line that wraps could not be replaced
    text, above = "".join(f"{line}\n" for line in lines), shown.count("\n")
    write((f"\x1b[{above}F" if above else "") + "\x1b[J" + text, sys.stdout, at_once=True)
    return text


def status_line(document: Any) -> str:
    """Return the status in one line."""
    parts = [f"leader {document['Leader']}" if document["Leader"] else "no leader"]
    rotation = document["Rotation"]
    if rotation is None:
        parts.append(f"no rotation, services: {document['Services']}")
    else:
        parts.append(
            f"{rotation['Moved']} of {rotation['Services']} services have moved to root {rotation['ToRootID'][:ROOT_ID_SHOWN]}"
        )
        if rotation.get("Unknown", _NOT_COUNTED):
            parts.append("some holders are unknown")
    if document.get("Revoking"):
        parts.append("a revocation is unfinished")
    for member, kind, title in (("Failing", "IsFailing", "failing"), ("AtRisk", "IsAtRisk", "at risk")):
        if total := document.get(member):
            first = next(each for each in document["Problems"] if each[kind])
            more = f" and {total - 1} more" if total > 1 else ""
            parts.append(f"{title}: {first['Service']} on {first['Holder']} ({first['Reason']}){more}")
    return "; ".join(parts)


def status_text(document: Any, now: datetime | None, revocation: Any = None) -> str:
    """Return the status as a page."""
    truncated = "; older leaves are not in the ledger any more" if document["Truncated"] else ""
    lines = [
        f"Trust domain  {document['TrustDomain']}",
        f"Leader        {document['Leader'] or 'none is known: roots and cached leaves are served, nothing is signed'}",
        f"Services      {document['Services']}",
        f"Live leaves   {document['Leaves']}{truncated}",
    ]
    if document["DeniedServices"]:
        lines.append(f"Denied        {', '.join(document['DeniedServices'])}")
    if ends := next((root.get("ChainEndsAt") for root in document["Roots"] if root["Active"]), None):
        lines.append(f"Intermediate  {left(ends, now)} left")
    if document.get("CSRWaits"):
        lines.append("CSR           waits for: caserver connect ca install-chain FILE")
    if revocation and revocation["Finishes"]:
        lines += [f"{title:14}{text}" for title, text in revocation_facts(revocation)]
    elif document.get("Revoking"):
        lines.append("Revocation    is unfinished; unless it is running, run: caserver connect ca revoke -continue")
    rows = [["Root", "Active", "Issuer", "Left", "Live leaves"]]
    for root in document["Roots"]:
        active, ends = "true" if root["Active"] else "false", left(root["NotAfter"], now)
        rows.append([root["ID"][:ROOT_ID_SHOWN], active, root["Issuer"], ends, str(root["LiveLeaves"])])
    text = "\n".join(lines) + "\n\n" + table(rows) + _problems_text(document, now)
    if document["Rotation"]:
        text += "\n" + _rotation_text(document["Rotation"], now)
    former = [_former_root_text(root, now) for root in document["Roots"] if root["RemovedAt"]]
    return text + "".join(["\n", *former] if former else [])


def _problems_text(document: Any, now: datetime | None) -> str:
    """Name the holders that fail or would break. A server of a former release names none."""
    problems = document.get("Problems", ())
    parts = listed([each for each in problems if each["IsFailing"]], document.get("Failing", 0), "Holder that fails")
    at_risk = [each for each in problems if each["IsAtRisk"]]
    lines = [
        f"At risk: {each['Service']} on {each['Holder']} ({_details(each)}): {each['Risk']} ({_breaks(each, now)})"
        for each in at_risk
    ]
    if (more := document.get("AtRisk", 0) - len(at_risk)) > 0:
        lines.append(f"{more} more are at risk.")
    if lines:
        parts.append("\n".join([*lines, "For the remedies, run: caserver connect ca doctor"]))
    return "".join(f"\n{each}\n" for each in parts)


def _details(holder: Any) -> str:
    return f"{holder['Reason']}, last contact {holder['LastContact'] or 'unknown'}"


def _breaks(holder: Any, now: datetime | None) -> str:
    is_broken = now is not None and datetime.fromisoformat(holder["BreaksAt"]) <= now
    return "broken now" if is_broken else f"breaks in {left(holder['BreaksAt'], now)}"


def _former_root_text(root: Any, now: datetime | None) -> str:
    short = root["ID"][:ROOT_ID_SHOWN]
    text = f"Root {short} is removed in {left(root['RemovedAt'], now)}, because {root['KeptBecause']}.\n"
    if root["DistrustedAt"]:
        text += f"Its key is compromised. Proxies accept it until you run: caserver connect ca withdraw {short}\n"
    return text


def _rotation_text(rotation: Any, now: datetime | None) -> str:
    moved, services = rotation["Moved"], rotation["Services"]
    share = moved / services if services else 1.0
    bar = ("#" * int(_BAR * share)).ljust(_BAR, ".")
    lines = [f"Rotation to root {rotation['ToRootID'][:ROOT_ID_SHOWN]}", f"[{bar}] {int(100 * share)} %"]
    unknown = rotation.get("Unknown", _NOT_COUNTED)
    if unknown:
        lines.append(f"{moved} of {services} services are known to have moved.")
    elif moved == services:
        lines.append(f"All {services} services have moved.")
    elif any(each.get("Reason", "Moving") not in _MOVING for each in rotation.get("Behind", ())):
        lines.append(f"{moved} of {services} services have moved.")
    else:
        lines.append(
            f"{moved} of {services} services have moved, the last is expected in {left(rotation['MovedAt'], now)}."
        )
    for each in rotation.get("Behind", ()):
        details = f" ({_details(each)})" if each.get("Reason") else ""
        lines.append(f"Behind: {each['Service']} on {each['Holder']}{details}")
    if unknown:
        lines.append(f"It is unknown who else is behind: {unknown}.")
    if moved < services:
        lines.append("To see the others: caserver connect ca leaves -root=former")
    if rotation["Stalled"]:
        lines.append(f"It is held up: {rotation['Stalled']}.")
    if not rotation["CrossSigned"]:
        lines.append("It is not cross-signed: services that do not have the new root yet reject new leaves.")
    return "\n".join(lines) + "\n"


def _leaves(parsed: Parsed, environ: Mapping[str, str]) -> None:
    names = ("search", "root", "expires-within", "offset", "limit")
    query = {name: parsed.text(name) for name in names if parsed.text(name)}
    answer = API(parsed, environ).call("Error querying live leaves", "GET", "/v1/connect/ca/leaves", query=query)
    first = int(parsed.text("offset") or 0)
    as_text = _leaves_text if is_released() else _services_text
    show(parsed, with_short_remedies(answer.json()), lambda found: as_text(found, first, server_now(answer.headers)))


def _services_text(document: Any, first: int, now: datetime | None) -> str:
    """Return one line for each service. Notes follow only if something is missing or wrong."""
    services, problems = document["Leaves"], document.get("Problems", ())
    rows = [["Service", "Leaves", "Root", "Expires in", "State"]]
    for each in services:
        state = _state(each, [problem for problem in problems if problem["Service"] == each["Service"]])
        rows.append(
            [each["Service"], str(each["Leaves"]), each["RootID"][:ROOT_ID_SHOWN], left(each["ExpiresAt"], now), state]
        )
    notes = []
    if services and (last := first + len(services)) < document["Matched"]:
        notes.append(
            f"These are {len(services)} of {document['Matched']} services. For the next ones, add -offset={last}"
        )
    if document["Truncated"]:
        notes.append("The list is incomplete: the servers have too many leaves to remember, and forgot the oldest.")
    if document.get("Unknown"):
        notes.append(f"It is unknown who else needs an old root: {document['Unknown']}.")
    if problems:
        notes.append("To see what is wrong and what to do, run: caserver doctor")
    nothing = f"No service matches. Services with a valid leaf: {document['Total']}.\n"
    text = table(rows) if services else nothing if document["Total"] else "No service has a valid leaf.\n"
    return "\n".join([text, *notes])


def _state(service: Any, problems: list[Any]) -> str:
    """Return the worst that is known about the holders of a service."""
    failing, at_risk = ([each for each in problems if each[kind]] for kind in ("IsFailing", "IsAtRisk"))
    for title, named, total, colour in (
        ("failing", failing, service.get("Failing", 0), Colour.BAD),
        ("at risk", at_risk, len(at_risk), Colour.BAD),
        ("old root", service.get("Behind", ()), service.get("HoldersBehind", 0), Colour.WARNING),
    ):
        if total and not named:
            return paint(title, colour)
        if total:
            reason = f" ({named[0]['Reason']})" if named[0].get("Reason") else ""
            return f"{paint(title, colour)} on {named[0]['Holder']}{reason}" + f" and {total - 1} more" * (total > 1)
    is_known = "Failing" in service and not service["HoldersUnknown"]  # a server of release 0.3.0 gets no reports
    return paint("ok", Colour.GOOD) if is_known else paint("unknown", Colour.WARNING)


def _leaves_text(document: Any, first: int, now: datetime | None) -> str:
    rows = [["Service", "Leaves", "Root", "Issued", "Expires", "Left"]]
    for each in document["Leaves"]:
        count, root, ends = str(each["Leaves"]), each["RootID"][:ROOT_ID_SHOWN], each["ExpiresAt"]
        rows.append([each["Service"], count, root, each["IssuedAt"], ends, left(ends, now)])
    unknown = f"It is unknown who else is behind: {document['Unknown']}.\n" if document.get("Unknown") else ""
    if not document["Leaves"]:
        return f"No service matches; {document['Total']} have live leaves.\n{unknown}{_problems_text(document, now)}"
    last, matched = first + len(document["Leaves"]), document["Matched"]
    text = f"{table(rows)}\n{last - first} of {matched} services"
    if last < matched:
        text += f"; see the next ones with -offset={last}"
    if document["Truncated"]:
        text += "\nThe list is incomplete: the ledger is full, and the leaves that expire first were removed from it."
    behind = [row for each in document["Leaves"] for row in _holders(each)]
    title = ["Service", "Holder that is behind", "Reason", "Last contact"]
    columns = len(title) if any(row[2] for row in behind) else 2
    text += "\n" + ("\n" + table([row[:columns] for row in (title, *behind)]) if behind else "")
    return text + unknown + _problems_text(document, now)


def _holders(service: Any) -> list[list[str]]:
    """Return a row for each holder of a service that is behind. A server of a former release names none, or no reason."""
    name, behind = service["Service"], service.get("Behind", ())
    rows = [[name, each["Holder"], each.get("Reason", ""), each.get("LastContact") or ""] for each in behind]
    more = service.get("HoldersBehind", 0) - len(rows)
    others = ([f"{more} more"] if more else []) + (["unknown"] if service.get("HoldersUnknown") else [])
    return rows + [[name, each, "", ""] for each in others]


_FORMAT = format_flag("table", "json")

COMMANDS = (
    Command(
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
            _FORMAT,
        ),
        run=_status,
    ),
    Command(
        words="services",
        description="List the services that have a valid leaf. The state names a holder (a host or a token) that fails, or "
        "that still needs an old root. Root and expiry are those of the newest leaf of the service. If an older leaf "
        "may still be in use, they are those of the older leaf.",
        example="caserver services -expires-within=2h",
        flags=api_flags(
            Flag("search", "Only services whose name contains this text.", placeholder="text", kind=Kind.TEXT),
            Flag(
                "root",
                "Only services that depend on this root: an ID, its beginning, or `former` for all former roots.",
                placeholder="id",
                kind=Kind.WORD,
            ),
            Flag(
                "expires-within",
                "Only services whose leaf expires within this time.",
                placeholder="duration",
                kind=Kind.DURATION,
            ),
            Flag("offset", "Number of services to skip.", placeholder="number", kind=Kind.NUMBER),
            Flag(
                "limit",
                "Number of services to show. The default is 100, the maximum 1000.",
                placeholder="number",
                kind=Kind.NUMBER,
            ),
            _FORMAT,
        ),
        run=_leaves,
    ),
)
