"""Why a server that runs is not connected, and the remedy. "Start it" would be wrong for each of these servers."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from enum import Enum, auto
from functools import reduce
from typing import NamedTuple

from caserver.remedies import Remedy, outside


class LinkKind(Enum):
    """What the connections to a peer have shown."""

    OTHER_SECRET = auto()  # its address answers; that proves neither who answers, nor whose secret is wrong
    REFUSED = auto()  # it has the secret, but another name, cluster, generation or release
    INBOUND_ONLY = auto()  # it connects to this server, but this server cannot connect to it
    OUTBOUND_ONLY = auto()  # this server connects to it, but it does not connect to this server


class LinkFault(NamedTuple):
    """The fault between the server ``here``, which has seen it, and ``peer``."""

    kind: LinkKind
    here: str
    peer: str
    address: str = ""  # where a connection in one direction fails

    @property
    def unreached(self) -> str:
        """The server that should listen at ``address``."""
        return self.here if self.kind is LinkKind.OUTBOUND_ONLY else self.peer

    @property
    def text(self) -> str:
        """The evidence, as the words that follow the name of the peer."""
        return {
            LinkKind.OTHER_SECRET: f"answers, but not with the cluster_secret of {self.here}",
            LinkKind.REFUSED: f"answers, but {self.here} refuses it",
            LinkKind.INBOUND_ONLY: f"runs, but {self.here} cannot connect to it at {self.address}",
            LinkKind.OUTBOUND_ONLY: f"runs, but does not connect to {self.here} at {self.address}",
        }[self.kind]


def evidence(faults: Sequence[LinkFault]) -> str:
    """Return one sentence for all faults; peers with equal faults share their words."""
    peers: dict[str, list[str]] = {}
    for fault in faults:
        peers.setdefault(fault.text, []).append(fault.peer)
    return ", and ".join(f"{'each of ' * (len(names) > 1)}{listed(names)} {text}" for text, names in peers.items())


def repair_links(faults: Sequence[LinkFault], *, has_majority: bool) -> Remedy:
    """Return the remedy for faults that one server has seen. ``has_majority``: most servers accept that server."""
    here = faults[0].here
    closed = {each.unreached: each.address for each in faults if each.address}
    remedies = []
    if refused := [each.peer for each in faults if each.kind is LinkKind.REFUSED]:
        remedies.append(outside(f'follow the line "refused a peer" for {listed(refused)} in the log of {here}'))
    if closed:
        remedies.append(_open_ports(closed))
    if strangers := [each.peer for each in faults if each.kind is LinkKind.OTHER_SECRET]:
        remedies.append(_share_secret(here, strangers, has_majority=has_majority))
    return reduce(Remedy.then, remedies)


def _open_ports(closed: Mapping[str, str]) -> Remedy:
    wrong = f"if bind_addr or the own `peer` block of {' or '.join(sorted(closed))} has a wrong address"
    firewall = outside(f"let the firewalls pass connections to {listed(sorted(closed.values()))}")
    return outside("correct it, and restart that server").given(wrong).otherwise(firewall, "if both are right")


def _share_secret(here: str, strangers: Sequence[str], *, has_majority: bool) -> Remedy:
    """Only a server that a majority accepts may call its own secret the right one."""
    names = listed(strangers)
    if has_majority:
        step = f"copy the cluster_secret of {here} to {names} as the first secret, keep the present one behind it, and restart {names}"
    else:
        compared = listed(sorted([here, *strangers]))
        step = f"compare cluster_secret on {compared}, put the right one first and keep the other behind it, and restart that server"
    addresses = outside(f"correct the address of {names} in the `peer` blocks")
    return outside(step).otherwise(addresses, "if the secrets are already equal")


def listed(names: Sequence[str]) -> str:
    """Return the names as words: "a, b and c"."""
    return " and ".join(filter(None, [", ".join(names[:-1]), names[-1]]))
