"""The servers that this server connects to, and their addresses.

An address can come from a ``peer`` block, from the server's own hello, or from the log. Any of them may be outdated, so they
are tried in this order until one answers. The certificate proves the name.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import NamedTuple

from caserver.common.net.host_port import host_port
from caserver.health.links import LinkKind
from caserver.remedies import Remedy, run


class ServerAddress(NamedTuple):
    """Host and ports at which the other servers reach one."""

    host: str  # name, or IP address without brackets
    port: int  # of Raft
    forward_port: int = 0  # 0: unknown

    def __str__(self) -> str:
        return host_port(self.host, self.port)


def add_peer(name: str, address: ServerAddress | str) -> Remedy:
    """Return the command that makes a running server a voter."""
    return run("cluster add", name, f"-address={address}")


class AddressBook:
    """Shared by the engine, which names the servers, and the links, which try their addresses. Only the Raft thread uses it."""

    def __init__(self, node: str, blocks: Mapping[str, ServerAddress]) -> None:
        """``blocks`` are the ``peer`` blocks, with that of this server."""
        self._node, self._blocks = node, blocks
        self._announced: dict[str, ServerAddress] = {}
        self._failures: dict[str, int] = {}
        self._reached: dict[str, ServerAddress] = {}
        self.first_contacts = sorted(blocks.keys() - {node})
        self.wanted: Mapping[str, ServerAddress | None] = dict.fromkeys(self.first_contacts)
        self.faults: dict[str, str] = {}  # why the last attempt failed, by name
        self.link_kinds: dict[str, LinkKind] = {}  # of servers that show signs of life, but are not connected both ways
        self.twins: dict[str, tuple[str, ...]] = {}  # the addresses of two processes with one name
        self.listens = node in blocks  # other servers can connect to this one
        self.on_change: Callable[[], None] = lambda: None  # of ``wanted``

    def follow(self, servers: Mapping[str, ServerAddress | None]) -> None:
        """Connect to these servers from now on; the addresses are those in the log."""
        wanted = {name: address for name, address in servers.items() if name != self._node}
        if wanted != self.wanted:
            self.wanted = wanted
            self.on_change()

    def announce(self, name: str, address: ServerAddress) -> None:
        """Note the address in the hello of a server."""
        self._announced[name] = address

    def of(self, name: str) -> ServerAddress | None:
        """Return the address that answered last, or otherwise that in the log: an untried block may be older."""
        candidates = self._candidates(name)
        return candidates[_position(candidates, self._reached.get(name), self.wanted.get(name))] if candidates else None

    def claimed_by(self, name: str) -> ServerAddress | None:
        """Return the address that a server gives itself."""
        return self._announced.get(name) or self.of(name)

    def to_try(self, name: str) -> ServerAddress | None:
        """Return the address for the next attempt; None if none is known."""
        candidates = self._candidates(name)
        turn = _position(candidates, self._reached.get(name)) + self._failures.get(name, 0)
        return candidates[turn % len(candidates)] if candidates else None

    def reached(self, name: str, address: ServerAddress) -> None:
        """Note that the server answered at ``address``."""
        self._reached[name], self._failures[name] = address, 0
        self.faults.pop(name, None)

    def failed(self, name: str, fault: str, kind: LinkKind | None = None) -> None:
        """Note that an attempt failed."""
        self._failures[name] = self._failures.get(name, 0) + 1
        self.faults[name] = fault
        self.note_link(name, kind)

    def note_link(self, name: str, kind: LinkKind | None) -> None:
        """Note what the connections to a server show now."""
        if kind is None:
            self.link_kinds.pop(name, None)
        else:
            self.link_kinds[name] = kind

    def _candidates(self, name: str) -> list[ServerAddress]:
        announced = self._announced.get(name)
        found: dict[tuple[str, int], ServerAddress] = {}
        for each in filter(None, (self._blocks.get(name), announced, self.wanted.get(name))):
            forward_port = each.forward_port or (announced.forward_port if announced else 0)
            found.setdefault(each[:2], each._replace(forward_port=forward_port))
        return list(found.values())


def _position(candidates: list[ServerAddress], *preferred: ServerAddress | None) -> int:
    """Return the position of the first preferred address among the candidates; 0 if there is none."""
    places = [each[:2] for each in candidates]
    return next((places.index(each[:2]) for each in preferred if each and each[:2] in places), 0)
