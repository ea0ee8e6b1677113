"""How commands show hosts: one line for each, or all details. Servers before release 0.5.0 know no presence."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from datetime import datetime
from typing import TYPE_CHECKING, Literal

from caserver.cli.access.texts import AccessPrinter, labelled
from caserver.cli.frame.own_flags import with_own_flags
from caserver.cli.printers.lists import Listing, by_name, seconds_since, short_ids, span
from caserver.cli.printers.output import counted
from caserver.cli.printers.states import painted
from caserver.common.host_times import SILENT_AFTER
from caserver.health.holder_states import HolderState, state_of

if TYPE_CHECKING:
    from caserver.common.answers.hosts import HostAnswer

Row = tuple[str, object]  # label and value

_SHARED = "its key was copied"
_ABSENCES = {
    "away": "its agent is out of contact",
    "gone": "it has shut down, or was dismissed",
    "unknown": "it may still reconnect after a change among the servers",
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
        state = "; ".join(filter(None, _state(host, now)))
        return labelled([*_members(host, "Name", "ID"), ("State", state), *self._rows(host)])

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
            yield "Fails" if problem["IsFailing"] or not problem["IsBehind"] else "Behind", text
            yield "Remedy", problem["Remedy"]


def _members(host: HostAnswer, *names: Literal["ID", "Name", "JoinToken", "Join"]) -> list[Row]:
    return [(name, host[name]) for name in names if name in host]


def _state(host: HostAnswer, now: datetime | None) -> tuple[str, str]:
    """Return the state of a host and its cause. A host is as far as the most urgent one of its services."""
    if not host["Joined"]:
        has_expired = (seconds_since(host.get("ExpirationTime"), now) or 0) > 0
        return "expired" if has_expired else "invited", ""
    if "KeptUntil" in host:
        return HolderState.OFFLINE, "it has shut down, and ends by itself"
    found = [*_causes(host, now)]
    state, cause = next(
        (each for state in HolderState for each in found if each[0] == state), (HolderState.CURRENT, "")
    )
    return state, "; ".join(filter(None, [cause, _SHARED if _is_shared(host) else ""]))


def _is_shared(host: HostAnswer) -> bool:
    return len(host.get("Machines", ())) > 1


def _causes(host: HostAnswer, now: datetime | None) -> Iterator[tuple[str, str]]:
    if absence := _absence(host, now):
        yield HolderState.OFFLINE, absence
    for problem in host.get("Problems", ()):
        yield state_of(problem), f"{problem['Service']}: {problem['Problem']}"
    if host.get("LacksLeaf"):
        yield HolderState.UPDATING, "it has no leaf yet"
    if services := host.get("WithoutReload"):
        yield HolderState.CURRENT, f"{', '.join(services)}: nothing shows that its program loads new files"


def _absence(host: HostAnswer, now: datetime | None) -> str:
    """Return why a host is out of contact; empty if it is not."""
    presence = host.get("Presence", "")
    silence = seconds_since(host.get("LastProofTime", host["CreateTime"]), now) or 0
    if presence in {"", "unknown"} and silence > SILENT_AFTER:
        return f"it has not logged in for {span(silence)}"
    seconds = seconds_since(host.get("AwaySince"), now)
    if host.get("RunsOnce"):
        return "it has run with -once" + ("" if seconds is None else f", {span(max(seconds, 0))} ago")
    return _ABSENCES.get(presence, "") + (
        "" if seconds is None else f"; its last known contact was {span(max(seconds, 0))} ago"
    )


def _counted_as(host: HostAnswer, state: str) -> str:
    """Return the presence of a host that ends by itself and needs no line of its own; empty for any other host."""
    if "KeptUntil" in host:
        return "gone"
    is_routine = host.get("Ephemeral") and state != HolderState.FAILING and not _is_shared(host)
    return host["Presence"] if is_routine and host.get("Presence") in {"away", "gone"} else ""


def _checked(host: HostAnswer) -> str:
    """The state "current" must not claim more than was seen."""
    if not host["Joined"]:
        return ""
    is_seen = host.get("Presence") == "connected" and host.get("Confirmed") and not host.get("Unverified")
    return "yes" if is_seen else "no"


def host_listing(hosts: list[HostAnswer], now: datetime | None, *, lists_all: bool) -> Listing:
    """Return one line for each host, failing ones first. Machines that have vanished or left are only counted."""
    ids = short_ids(host["ID"] for host in hosts)
    failing: list[tuple[str, ...]] = []
    others: list[tuple[str, ...]] = []
    unlisted = Counter[str]()
    for host in hosts:
        state, cause = _state(host, now)
        if not lists_all and (presence := _counted_as(host, state)):
            unlisted[presence] += 1
            continue
        row = host.get("Name", ""), ids[host["ID"]], ", ".join(host["Services"]), painted(state), _checked(host), cause
        (failing if state == HolderState.FAILING else others).append(row)
    doctor = f"For the remedies, run `{with_own_flags('caserver doctor')}`, or give a name to `caserver hosts read`."
    return Listing(
        ("Name", "ID", "Services", "State", "Checked", "Cause"),
        [*by_name(failing), *by_name(others)],
        "No host is connected." if hosts else "There is no host. See how to invite one with: caserver invite -h",
        [*_counts(unlisted), *([doctor] if failing or any(map(_is_shared, hosts)) else [])],
        prose=("Services",),
    )


def _counts(unlisted: Counter[str]) -> Iterator[str]:
    if vanished := unlisted["away"]:
        dismissal = with_own_flags("caserver holders dismiss -vanished")
        yield f"Offline without a shutdown: {counted(vanished, 'ephemeral machine')}. If none still runs: {dismissal}"
    if gone := unlisted["gone"]:
        yield f"Offline after a shutdown or a dismissal: {counted(gone, 'machine')}."
    if unlisted:
        yield f"Such hosts end with their leaves. To list them, as after a theft, run: {with_own_flags('caserver hosts -all')}"
