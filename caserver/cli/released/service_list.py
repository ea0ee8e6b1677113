"""``caserver connect ca leaves``: the table of leaves, and the holders that are behind."""

from __future__ import annotations

from dataclasses import replace
from datetime import datetime
from functools import partial
from typing import TYPE_CHECKING

from caserver.cli.ca.service_list import SERVICES, list_services
from caserver.cli.printers.output import (
    left,
    table,
)
from caserver.cli.released.status import problems_text
from caserver.common.text.fields import ROOT_ID_SHOWN

if TYPE_CHECKING:
    from caserver.common.answers.ca_status import LiveLeaves, ServiceStatus


def _leaves_text(document: LiveLeaves, first: int, now: datetime | None) -> str:
    rows = [["Service", "Leaves", "Root", "Issued", "Expires", "Left"]]
    for each in document["Leaves"]:
        count, root, ends = str(each["Leaves"]), each["RootID"][:ROOT_ID_SHOWN], each["ExpiresAt"]
        rows.append([each["Service"], count, root, each["IssuedAt"], ends, left(ends, now)])
    unknown = f"It is unknown who else is behind: {document['Unknown']}.\n" if document.get("Unknown") else ""
    if not document["Leaves"]:
        return f"No service matches; {document['Total']} have live leaves.\n{unknown}{problems_text(document, now)}"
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
    return text + unknown + problems_text(document, now)


def _holders(service: ServiceStatus) -> list[list[str]]:
    """Return a row for each holder of a service that is behind. A server of a former release names none, or no reason."""
    name, behind = service["Service"], service.get("Behind", ())
    rows = [[name, each["Holder"], each.get("Reason", ""), each.get("LastContact") or ""] for each in behind]
    more = service.get("HoldersBehind", 0) - len(rows)
    others = ([f"{more} more"] if more else []) + (["unknown"] if service.get("HoldersUnknown") else [])
    return rows + [[name, each, "", ""] for each in others]


COMMANDS = (replace(SERVICES, run=partial(list_services, as_text=_leaves_text)),)
