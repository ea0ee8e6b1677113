"""Why a server that runs is not connected, and the remedy. "Start it" would be wrong for each of these servers."""

from __future__ import annotations

from collections.abc import Sequence
from enum import StrEnum, auto
from typing import NamedTuple

from caserver.remedies import Remedy, outside

# A link is unstable after this many breaks within these seconds. A restart of the peer begins the count anew.
BREAKS, BREAKS_WITHIN = 3, 120


class LinkKind(StrEnum):
    """What the connections to a peer have shown. Servers send these values to each other."""

    OTHER_SECRET = auto()  # its address answers; that proves neither who answers, nor whose secret is wrong
    REFUSED = auto()  # it has proven its name, but has another cluster, generation or release
    HANGS_UP = auto()  # it has shown a certificate of this cluster, and then ends the connection
    INBOUND_ONLY = auto()  # it connects to this server, but this server cannot connect to it
    OUTBOUND_ONLY = auto()  # this server connects to it, but it does not connect to this server
    ELSEWHERE = auto()  # it is connected to a third server, which cannot ask this one for the cause


class LinkFault(NamedTuple):
    """The fault between the server ``here``, which has seen it, and ``peer``."""

    kind: LinkKind
    here: str
    peer: str
    address: str = ""  # where a connection in one direction fails
    lasted: float = 0.0  # seconds

    @property
    def ends(self) -> tuple[str, str]:
        """The server that dials ``address``, and the server that should listen there."""
        return (self.peer, self.here) if self.kind is LinkKind.OUTBOUND_ONLY else (self.here, self.peer)

    @property
    def text(self) -> str:
        """The evidence, as the words that follow the name of the peer."""
        return {
            LinkKind.OTHER_SECRET: f"answers, but not with the cluster_secret of {self.here}",
            LinkKind.REFUSED: f"answers, but {self.here} refuses it",
            LinkKind.HANGS_UP: f"answers, but closes the connections of {self.here}",
            LinkKind.INBOUND_ONLY: f"runs, but {self.here} cannot connect to it at {self.address}",
            LinkKind.OUTBOUND_ONLY: f"runs, but does not connect to {self.here} at {self.address}",
            LinkKind.ELSEWHERE: f"runs, but is not connected to {self.here}",
        }[self.kind]


def evidence(faults: Sequence[LinkFault]) -> str:
    """Return one sentence for all faults; peers with equal faults share their words."""
    peers: dict[str, list[str]] = {}
    for fault in faults:
        peers.setdefault(fault.text, []).append(fault.peer)
    return ", and ".join(f"{'each of ' * (len(names) > 1)}{listed(names)} {text}" for text, names in peers.items())


def repair_links(faults: Sequence[LinkFault], *, has_majority: bool) -> Remedy:
    """Return the remedy for faults that one server has seen. ``has_majority``: most servers accept that server.

    Each remedy has alternatives, so this returns the remedy for only one kind of fault.
    """
    here = faults[0].here
    if one_way := [fault for fault in faults if fault.address]:
        return _open_ports(one_way)
    if distrusted := [fault.peer for fault in faults if fault.kind is LinkKind.OTHER_SECRET]:
        return _share_secret(here, distrusted, has_majority=has_majority)
    if refused := [fault.peer for fault in faults if fault.kind is LinkKind.REFUSED]:
        return outside(f'do what the line "refused a peer" for {listed(refused)} says in the log of {here}')
    peers = listed([fault.peer for fault in faults])
    if faults[0].kind is LinkKind.ELSEWHERE:
        firewall = outside(f"check that the firewalls pass connections between {here} and {peers}, in both directions")
        return firewall.otherwise(outside(f"read why the connection fails in the logs of {here} and {peers}"))
    compare = f"compare cluster_secret on {here} with that on {peers}: each must list the first secret of the other"
    return outside(f"{compare}; add the missing secret, and reload the server whose list you have changed").otherwise(
        outside(f"read the log of {peers}")
    )


def _open_ports(faults: Sequence[LinkFault]) -> Remedy:
    """The evidence does not show which end is at fault, so the step without a restart comes first."""
    callers, listeners = (sorted(set(names)) for names in zip(*(fault.ends for fault in faults), strict=True))
    addresses = sorted({fault.address for fault in faults})
    firewall = outside(f"check that the firewalls pass connections from {listed(callers)} to {listed(addresses)}")
    wrong = f"if bind_addr or the own `peer` block of {' or '.join(listeners)} has a wrong address"
    return firewall.otherwise(outside("correct it, and restart that server"), wrong)


def _share_secret(here: str, distrusted: Sequence[str], *, has_majority: bool) -> Remedy:
    """Only a server that a majority accepts may call its own secret the right one. Another cluster must never get it."""
    names = listed(distrusted)
    if has_majority:
        step = f"copy the cluster_secret of {here} to {names} as the first secret, keep the present one behind it, and restart {names}"
    else:
        compared = listed(sorted([here, *distrusted]))
        step = f"compare cluster_secret on {compared}, put the right one first and keep the other behind it, and restart that server"
    addresses = outside(f"correct the address of {names} in the `peer` blocks, or stop the program at that address")
    share = outside(step).given("only if no server of another cluster has that address")
    return share.otherwise(addresses, "if it is another cluster or the secrets are already equal")


def listed(names: Sequence[str]) -> str:
    """Return the names as words: "a, b and c"."""
    return " and ".join(filter(None, [", ".join(names[:-1]), names[-1]]))
