"""How commands show hosts: one line for each, or all details. Servers before release 0.5.0 know no presence."""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Iterable, Iterator
from datetime import datetime

from caserver.cli.access.acl import Document, go_time
from caserver.cli.access.login import labelled
from caserver.cli.frame.style import is_released, respelled
from caserver.cli.printers.colour import Colour, paint
from caserver.cli.printers.lists import Listing, by_name, relative, seconds_since, short_ids, span
from caserver.cli.printers.output import counted
from caserver.common.text.quoting import first_few

_SILENT_AFTER = 3600  # seconds without a login; the servers count silent hosts in the same way
# States and presences, with their meanings.
_WORDS = {
    "failing": (Colour.BAD, "the workload agent of the host reports an error, or has a service without a grant."),
    "cloned": (Colour.WARNING, "several machines use the key of the host."),
    "silent": (Colour.WARNING, "the host has not logged in for more than an hour."),
    "behind": (Colour.WARNING, "the host has not confirmed the latest change of its certificates."),
    "waiting": (Colour.WARNING, "the servers know no leaf of the host. If that lasts, read the log of its agent."),
    "left": (
        Colour.GOOD,
        "its agent has reported a shutdown. The host ends by itself, unless the machine starts again.",
    ),
    "ok": (Colour.GOOD, ""),
    "away": (
        Colour.WARNING,
        "its agent is out of contact. Its programs may still run, so a revocation waits for them.",
    ),
    "gone": (Colour.GOOD, "the machine has shut down, or was dismissed. No change waits for it until it calls again."),
    "unknown": (Colour.WARNING, "a server has just started or was elected, or runs an older release."),
}


def leaf_names(host: Document) -> list[str]:
    """Return the granted names and addresses, each as SERVICE=NAME."""
    return [*host.get("DNSNames", ()), *host.get("IPAddresses", ())]


def last_login() -> str:
    """Return the heading for the time of the last login."""
    return "Last Proof" if is_released() else "Last Login"


def _host_rows(host: Document) -> list[tuple[str, object]]:
    rows: list[tuple[str, object]] = (
        [("Description", host["Description"])] if host["Description"] or is_released() else []
    )
    rows.append(("Services", ", ".join(host["Services"])))
    if names := leaf_names(host):
        rows.append(("Leaf Names", ", ".join(names)))
    if not host["Joined"]:
        rows.append(("Join Until", go_time(host.get("ExpirationTime", ""))))
        return [*rows, ("Uses Left", host["Uses"])] if "Uses" in host else rows
    rows.append((last_login(), go_time(host.get("LastProofTime", ""))))
    rows += [("Joined With", host["JoinedWith"])] if "JoinedWith" in host else []
    rows += [("Machine", host["Principal"]["Value"])] if "Principal" in host else []
    rows += [] if is_released() else _presence_rows(host)
    rows += [("Left, Ends", go_time(host["KeptUntil"]))] if "KeptUntil" in host else []
    machines = host.get("Machines", [])
    for each in machines[:1]:
        rows += [(name, each[name]) for name in ("Address", "Label", "Release") if each[name]]
    for each in machines[1:]:
        rows.append(("Same Key On", f"{each['Address']} at {go_time(each['LastProofTime'])} {each['Label']}".rstrip()))
    rows += [("Last Contact", go_time(host["LastContact"]))] if "LastContact" in host else []
    for each in host.get("Problems", ()):
        risk = f"; {each['Risk']} (breaks by {go_time(each['BreaksAt'])})" if each["Risk"] else ""
        text = f"{each['Service']}: {each['Reason']}: {each['Problem']}{risk}"
        rows += [("Fails" if each["IsFailing"] else "Behind", text), ("Remedy", respelled(each["Remedy"], sys.stdout))]
    return rows


def _members(host: Document, *names: str) -> list[tuple[str, object]]:
    return [(name, host[name]) for name in names if name in host]


def host_text(host: Document, _meta: bool) -> str:  # noqa: FBT001 - the signature that ``show`` expects
    """Return a host as it is after a write."""
    proxies = ", ".join(f"{service}-sidecar-proxy" for service in host["Services"])
    return labelled([*_members(host, "ID", "Name", "JoinToken", "Join"), *_host_rows(host), ("Also Allows", proxies)])


def hosts_text(hosts: Iterable[Document], _meta: bool) -> str:  # noqa: FBT001
    """Return the long form of the list."""
    return "".join(
        f"{each['ID']}:\n{labelled([*_members(each, 'Name'), *_host_rows(each)], indent='   ')}" for each in hosts
    )


def _presence_rows(host: Document) -> Iterator[tuple[str, object]]:
    if presence := host.get("Presence"):
        yield "Presence", f"{presence} since {go_time(host['AwaySince'])}" if host.get("AwaySince") else presence
    if services := host.get("Unverified"):
        yield "Unverified", f"{', '.join(services)}: nobody has seen which roots the program uses"
    if host.get("Ephemeral"):
        yield "Ephemeral", "the host ends by itself when its last leaf has expired"


def host_details(host: Document, now: datetime | None) -> str:
    """Return the text of ``hosts read``."""
    return labelled([*_members(host, "Name", "ID"), ("State", _state(host, now) or "unknown"), *_host_rows(host)])


def _state(host: Document, now: datetime | None) -> str:
    """Return the worst problem of a host in a word. Without contact and without a known problem, it is empty."""
    if not host["Joined"]:
        has_expired = (seconds_since(host.get("ExpirationTime"), now) or 0) > 0
        return "expired" if has_expired else "invited"
    silence = seconds_since(host.get("LastProofTime", host["CreateTime"]), now) or 0
    applies = {
        "left": "KeptUntil" in host,
        "failing": any(problem["IsFailing"] for problem in host.get("Problems", ())),
        "cloned": len(host.get("Machines", ())) > 1,
        "silent": host.get("Presence", "unknown") == "unknown" and silence > _SILENT_AFTER,
        "behind": bool(host.get("Problems")),
        "waiting": host.get("LacksLeaf", False),
        "ok": host.get("Presence", "connected") == "connected",
    }
    return next((state for state, is_so in applies.items() if is_so), "")


def _counted_as(host: Document, now: datetime | None) -> str:
    """Return the presence of a host that ends by itself and needs no line of its own; empty for any other host."""
    state = _state(host, now)
    if state == "left":
        return "gone"
    is_routine = host.get("Ephemeral") and state not in {"failing", "cloned"}
    return host["Presence"] if is_routine and host.get("Presence") in {"away", "gone"} else ""


def _painted(word: str) -> str:
    return paint(word, _WORDS[word][0]) if word in _WORDS else word


def _contact(host: Document, now: datetime | None) -> str:
    if "Presence" not in host:
        return relative(host.get("LastContact") or host.get("LastProofTime"), now)
    seconds = seconds_since(host.get("AwaySince"), now)
    return _painted(host["Presence"]) + ("" if seconds is None else f" for {span(max(seconds, 0))}")


def host_listing(hosts: list[Document], now: datetime | None, *, lists_all: bool) -> Listing:
    """Return one line for each host, failing ones first. Machines that have vanished or left are only counted."""
    ids = short_ids(host["ID"] for host in hosts)
    failing: list[tuple[str, ...]] = []
    others: list[tuple[str, ...]] = []
    words = set[str]()
    unlisted = Counter[str]()
    for host in hosts:
        if not lists_all and (presence := _counted_as(host, now)):
            unlisted[presence] += 1
            continue
        state = _state(host, now)
        words |= {state, host.get("Presence", "")}
        row = host.get("Name", ""), ids[host["ID"]], ", ".join(host["Services"]), _painted(state), _contact(host, now)
        (failing if state == "failing" else others).append(row)
    return Listing(
        (
            "Name",
            "ID",
            "Services",
            "State",
            "Presence" if any("Presence" in host for host in hosts) else "Last Contact",
        ),
        [*by_name(failing), *by_name(others)],
        "No host is connected." if hosts else "There is no host. Invite one with: caserver invite HOST -service=NAME",
        [*_counts(unlisted), *_unverified(hosts), *_meanings(words)],
        prose=("Services",),
    )


def _counts(unlisted: Counter[str]) -> Iterator[str]:
    if vanished := unlisted["away"]:
        yield f"Vanished: {counted(vanished, 'ephemeral machine')}. If none still runs: caserver holders dismiss -vanished"
    if gone := unlisted["gone"]:
        yield f"Gone: {counted(gone, 'machine')}, shut down or dismissed."
    if unlisted:
        yield "Such hosts end with their leaves. To list them, as after a theft, run: caserver hosts -all"


def _unverified(hosts: list[Document]) -> Iterator[str]:
    """The state "ok" must not claim more than was seen."""
    unseen = (host for host in hosts if host.get("Unverified") and host.get("Presence") == "connected")
    if names := sorted(host.get("Name") or host["ID"] for host in unseen):
        yield f"Not verified: {first_few(names)}. No check has seen which roots their programs use."


def _meanings(words: set[str]) -> list[str]:
    notes = [f"{word}: {meaning}" for word, (_, meaning) in _WORDS.items() if meaning and word in words]
    return [*notes, "For details and remedies, run `caserver hosts read HOST` or `caserver doctor`."] if notes else []
