"""How commands show hosts: one line for each, or all details. Servers before release 0.5.0 know no presence."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from datetime import datetime
from typing import TYPE_CHECKING, Literal

from caserver.cli.access.texts import AccessPrinter, labelled
from caserver.cli.frame.own_flags import with_own_flags
from caserver.cli.printers.colour import Colour, paint
from caserver.cli.printers.lists import Listing, by_name, relative, seconds_since, short_ids, span
from caserver.cli.printers.output import counted
from caserver.common.host_times import SILENT_AFTER
from caserver.common.text.quoting import first_few

if TYPE_CHECKING:
    from caserver.common.answers.hosts import HostAnswer

Row = tuple[str, object]  # label and value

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
    "unknown": (Colour.WARNING, "the servers do not know yet, as after a start or an election."),
}


def leaf_names(host: HostAnswer) -> list[str]:
    """Return the granted names and addresses, each as SERVICE=NAME."""
    return [*host.get("DNSNames", ()), *host.get("IPAddresses", ())]


class HostPrinter(AccessPrinter):
    """Words all details of a host."""

    last_login = "Last Login"  # a label

    def written(self, host: HostAnswer) -> str:
        """Return a host as it is after a write."""
        proxies = ", ".join(f"{service}-sidecar-proxy" for service in host["Services"])
        return labelled(
            [*_members(host, "ID", "Name", "JoinToken", "Join"), *self._rows(host), ("Also Allows", proxies)]
        )

    def hosts(self, hosts: Iterable[HostAnswer]) -> str:
        """Return the long form of the list."""
        return "".join(
            f"{host['ID']}:\n{labelled([*_members(host, 'Name'), *self._rows(host)], indent='   ')}" for host in hosts
        )

    def details(self, host: HostAnswer, now: datetime | None) -> str:
        """Return the text of ``hosts read``."""
        return labelled([*_members(host, "Name", "ID"), ("State", _state(host, now) or "unknown"), *self._rows(host)])

    def description(self, host: HostAnswer) -> Iterable[Row]:
        """Yield the description, if there is one."""
        if host["Description"]:
            yield "Description", host["Description"]

    def presence(self, host: HostAnswer) -> Iterable[Row]:
        """Yield what the servers know about the agent and the programs of a host."""
        if presence := host.get("Presence"):
            yield "Presence", f"{presence} since {self.time(host['AwaySince'])}" if host.get("AwaySince") else presence
        if services := host.get("Unverified"):
            yield "Unverified", f"{', '.join(services)}: nobody has seen which roots the program uses"
        if host.get("Ephemeral"):
            yield "Ephemeral", "the host ends by itself when its last leaf has expired"

    def _rows(self, host: HostAnswer) -> Iterator[Row]:
        yield from self.description(host)
        yield "Services", ", ".join(host["Services"])
        if names := leaf_names(host):
            yield "Leaf Names", ", ".join(names)
        if host["Joined"]:
            yield from self._contacts(host)
            yield from self._problems(host)
            return
        yield "Join Until", self.time(host.get("ExpirationTime", ""))
        if "Uses" in host:
            yield "Uses Left", host["Uses"]

    def _contacts(self, host: HostAnswer) -> Iterator[Row]:
        yield self.last_login, self.time(host.get("LastProofTime", ""))
        if "JoinedWith" in host:
            yield "Joined With", host["JoinedWith"]
        if "Principal" in host:
            yield "Machine", host["Principal"]["Value"]
        yield from self.presence(host)
        if "KeptUntil" in host:
            yield "Left, Ends", self.time(host["KeptUntil"])
        machines = host.get("Machines", [])
        for latest in machines[:1]:
            yield from ((name, latest[name]) for name in ("Address", "Label", "Release") if latest[name])
        for other in machines[1:]:
            yield "Same Key On", f"{other['Address']} at {self.time(other['LastProofTime'])} {other['Label']}".rstrip()
        if "LastContact" in host:
            yield "Last Contact", self.time(host["LastContact"])

    def _problems(self, host: HostAnswer) -> Iterator[Row]:
        for problem in host.get("Problems", ()):
            text = f"{problem['Service']}: {problem['Reason']}: {problem['Problem']}"
            if problem["Risk"]:
                text += f"; {problem['Risk']} (breaks by {self.time(problem['BreaksAt'] or '')})"
            yield "Fails" if problem["IsFailing"] else "Behind", text
            yield "Remedy", problem["Remedy"]


def _members(host: HostAnswer, *names: Literal["ID", "Name", "JoinToken", "Join"]) -> list[Row]:
    return [(name, host[name]) for name in names if name in host]


def _state(host: HostAnswer, now: datetime | None) -> str:
    """Return the worst problem of a host in a word. Without contact and without a known problem, it is empty."""
    if not host["Joined"]:
        has_expired = (seconds_since(host.get("ExpirationTime"), now) or 0) > 0
        return "expired" if has_expired else "invited"
    silence = seconds_since(host.get("LastProofTime", host["CreateTime"]), now) or 0
    applies = {
        "left": "KeptUntil" in host,
        "failing": any(problem["IsFailing"] for problem in host.get("Problems", ())),
        "cloned": len(host.get("Machines", ())) > 1,
        "silent": host.get("Presence", "unknown") == "unknown" and silence > SILENT_AFTER,
        "behind": bool(host.get("Problems")),
        "waiting": host.get("LacksLeaf", False),
        "ok": host.get("Presence", "connected") == "connected",
    }
    return next((state for state, is_so in applies.items() if is_so), "")


def _counted_as(host: HostAnswer, now: datetime | None) -> str:
    """Return the presence of a host that ends by itself and needs no line of its own; empty for any other host."""
    state = _state(host, now)
    if state == "left":
        return "gone"
    is_routine = host.get("Ephemeral") and state not in {"failing", "cloned"}
    return host["Presence"] if is_routine and host.get("Presence") in {"away", "gone"} else ""


def _painted(word: str) -> str:
    return paint(word, _WORDS[word][0]) if word in _WORDS else word


def _contact(host: HostAnswer, now: datetime | None) -> str:
    if "Presence" not in host:
        return relative(host.get("LastContact") or host.get("LastProofTime"), now)
    seconds = seconds_since(host.get("AwaySince"), now)
    return _painted(host["Presence"]) + ("" if seconds is None else f" for {span(max(seconds, 0))}")


def host_listing(hosts: list[HostAnswer], now: datetime | None, *, lists_all: bool) -> Listing:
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
        "No host is connected." if hosts else "There is no host. See how to invite one with: caserver invite -h",
        [*_counts(unlisted), *_unverified(hosts), *_meanings(words)],
        prose=("Services",),
    )


def _counts(unlisted: Counter[str]) -> Iterator[str]:
    if vanished := unlisted["away"]:
        dismissal = with_own_flags("caserver holders dismiss -vanished")
        yield f"Vanished: {counted(vanished, 'ephemeral machine')}. If none still runs: {dismissal}"
    if gone := unlisted["gone"]:
        yield f"Gone: {counted(gone, 'machine')}, shut down or dismissed."
    if unlisted:
        yield f"Such hosts end with their leaves. To list them, as after a theft, run: {with_own_flags('caserver hosts -all')}"


def _unverified(hosts: list[HostAnswer]) -> Iterator[str]:
    """The state "ok" must not claim more than was seen."""
    unseen = (host for host in hosts if host.get("Unverified") and host.get("Presence") == "connected")
    if names := sorted(host.get("Name") or host["ID"] for host in unseen):
        yield f"Not verified: {first_few(names)}. No check has seen which roots their programs use."


def _meanings(words: set[str]) -> list[str]:
    notes = [f"{word}: {meaning}" for word, (_, meaning) in _WORDS.items() if meaning and word in words]
    return (
        [
            *notes,
            f"For details and remedies, run `{with_own_flags('caserver doctor')}`, or give a name to `caserver hosts read`.",
        ]
        if notes
        else []
    )
