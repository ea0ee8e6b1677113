"""``caserver connect ca status``: the roots and the progress of a rotation, without a verdict."""

from __future__ import annotations

import json
import sys
from collections.abc import Callable, Mapping
from dataclasses import replace
from datetime import datetime
from functools import partial
from typing import TYPE_CHECKING, NoReturn

from caserver.cli.ca.notices import optional, problems_of_leader
from caserver.cli.ca.status import STATUS
from caserver.cli.ca.status_watch import READ_STATUS, follow, status_line, timed
from caserver.cli.calls import routes
from caserver.cli.calls.api import API
from caserver.cli.frame.flags import Parsed
from caserver.cli.frame.own_flags import with_own_flags
from caserver.cli.frame.waiting import pause
from caserver.cli.printers.output import (
    escaped,
    left,
    say,
    server_now,
    show,
    table,
    warn,
)
from caserver.cli.printers.streams import write
from caserver.cli.released.holders import FrozenHolderPrinter
from caserver.common.text.fields import ROOT_ID_SHOWN
from caserver.health.holders import revocation_facts

if TYPE_CHECKING:
    from caserver.common.answers.ca_status import CAStatus, Holder, LiveLeaves, RootStatus, RotationStatus
    from caserver.common.answers.holders import Straggler
    from caserver.common.answers.revocation import RevocationStatus

_BAR = 50  # characters
_MOVING = ("", "Moving", "Loading", "NoNewLeaf", "Pod")  # reasons of holders whose next leaf ends the wait
_NOT_COUNTED = "the release of this server does not count holders"


def _status(parsed: Parsed, environ: Mapping[str, str]) -> None:
    api = API(parsed, environ)
    if parsed.switch("watch"):
        watch(api, pause, as_json=parsed.text("format") == "json")
    answer = api.send(READ_STATUS, routes.GET_CA_STATUS, query={"stale": ""})  # it must work without a leader, too
    status = routes.GET_CA_STATUS.decode(answer)
    show(parsed, status, lambda found: _page(api, found, server_now(answer.headers)))
    warn(problems_of_leader(api) if status.get("Leader") else [])


def _page(api: API, status: CAStatus, now: datetime | None) -> str:
    revocation = optional(api, routes.GET_CA_REVOCATION) if status.get("Revoking") and status["Leader"] else None
    return status_text(status, now, escaped(revocation) if revocation and revocation.get("RootIDs") else None)


def watch(api: API, pause: Callable[[float], None], *, as_json: bool = False) -> NoReturn:
    """Show every change until interrupted: redraw a terminal; otherwise, or with ``as_json``, print a line."""
    follow(api, _show_json if as_json else partial(_show_text, api), pause)


def _show_json(status: CAStatus, _now: datetime | None, shown: str) -> str:
    say(json.dumps(status))
    return shown


def _show_text(api: API, status: CAStatus, now: datetime | None, shown: str) -> str:
    if sys.stdout.isatty():
        return _redraw(shown, _page(api, escaped(status), now))
    if (line := status_line(escaped(status))) != shown:
        say(timed(line, now))
    return line


def _redraw(shown: str, text: str) -> str:
    """Replace the text that was shown last; return the new one."""
    import shutil  # noqa: PLC0415 - loads slowly

    width, height = shutil.get_terminal_size()
    lines = [line[:width] for line in text.splitlines()][: height - 1]  # a line that wraps could not be replaced
    text, above = "".join(f"{line}\n" for line in lines), shown.count("\n")
    write((f"\x1b[{above}F" if above else "") + "\x1b[J" + text, sys.stdout, at_once=True)
    return text


def status_text(document: CAStatus, now: datetime | None, revocation: RevocationStatus | None = None) -> str:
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
        lines.append("CSR           waits for its certificate, which `caserver roots install-chain` takes")
    if revocation and revocation["Finishes"]:
        lines += [f"{title:14}{text}" for title, text in revocation_facts(revocation)]
    elif document.get("Revoking"):
        lines.append(
            "Revocation    is unfinished; unless it is running, run: " + with_own_flags("caserver revoke -continue")
        )
    rows = [["Root", "Active", "Issuer", "Left", "Live leaves"]]
    for root in document["Roots"]:
        active, ends = "true" if root["Active"] else "false", left(root["NotAfter"], now)
        rows.append([root["ID"][:ROOT_ID_SHOWN], active, root["Issuer"], ends, str(root["LiveLeaves"])])
    text = "\n".join(lines) + "\n\n" + table(rows) + problems_text(document, now, document.get("AtRisk", 0))
    if document["Rotation"]:
        text += "\n" + _rotation_text(document["Rotation"], now)
    former = [_former_root_text(root, now) for root in document["Roots"] if root["RemovedAt"]]
    return text + "".join(["\n", *former] if former else [])


def problems_text(document: CAStatus | LiveLeaves, now: datetime | None, total_at_risk: int = 0) -> str:
    """Name the holders that fail or would break. A server of a former release names none."""
    problems = document.get("Problems", ())
    parts = FrozenHolderPrinter().listed(
        [each for each in problems if each["IsFailing"]], document.get("Failing", 0), "Holder that fails"
    )
    at_risk = [each for each in problems if each["IsAtRisk"]]
    lines = [
        f"At risk: {each['Service']} on {each['Holder']} ({_details(each)}): {each['Risk']} ({_breaks(each, now)})"
        for each in at_risk
    ]
    if (more := total_at_risk - len(at_risk)) > 0:
        lines.append(f"{more} more are at risk.")
    if lines:
        parts.append("\n".join([*lines, "For the remedies, run: " + with_own_flags("caserver doctor")]))
    return "".join(f"\n{each}\n" for each in parts)


def _details(holder: Holder | Straggler) -> str:
    return f"{holder['Reason']}, last contact {holder['LastContact'] or 'unknown'}"


def _breaks(holder: Straggler, now: datetime | None) -> str:
    breaks_at = holder["BreaksAt"] or ""
    is_broken = now is not None and datetime.fromisoformat(breaks_at) <= now
    return "broken now" if is_broken else f"breaks in {left(breaks_at, now)}"


def _former_root_text(root: RootStatus, now: datetime | None) -> str:
    short = root["ID"][:ROOT_ID_SHOWN]
    text = f"Root {short} is removed in {left(root['RemovedAt'] or '', now)}, because {root['KeptBecause']}.\n"
    if root["DistrustedAt"]:
        text += f"Its key is compromised. Proxies accept it until you run: {with_own_flags(f'caserver roots withdraw {short}')}\n"
    return text


def _rotation_text(rotation: RotationStatus, now: datetime | None) -> str:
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
        lines.append("To see the others: " + with_own_flags("caserver services -root=former"))
    if rotation["Stalled"]:
        lines.append(f"It is held up: {rotation['Stalled']}.")
    if not rotation["CrossSigned"]:
        lines.append("It is not cross-signed: services that do not have the new root yet reject new leaves.")
    return "\n".join(lines) + "\n"


_DESCRIPTION = (
    "Show the roots, the leaves that depend on them, and the progress of a rotation.\n\n"
    "The exit code is 0 even if the CA has a problem. For a verdict, use `caserver status`."
)
COMMANDS = (replace(STATUS, description=_DESCRIPTION, run=_status),)
