"""Finds out whether several sockets of this machine listen at one port, as SO_REUSEPORT allows."""

from __future__ import annotations

import socket
from collections.abc import Iterator
from contextlib import suppress
from itertools import islice, takewhile
from pathlib import Path

_TABLES = ("/proc/self/net/tcp", "/proc/self/net/tcp6")  # Linux lists the listening sockets first
_LISTEN = "0A"


def is_shared_port(port: int) -> bool:
    """Return whether two sockets listen at the same address with this port; False if the system does not tell."""
    addresses = [address for address in _listening() if address.endswith(f":{port:04X}")]
    return len(addresses) > len({*addresses})


def is_own_address(host: str) -> bool:
    """Return whether a name or an address belongs to this machine. It sends nothing there."""
    with suppress(OSError):
        for family, kind, _, _, address in socket.getaddrinfo(host, 0, type=socket.SOCK_STREAM):
            with suppress(OSError), socket.socket(family, kind) as trial:
                trial.bind(address)
                return True
    return False


def _listening() -> Iterator[str]:
    for table in _TABLES:
        with suppress(OSError), Path(table).open(encoding="ascii") as file:
            rows = (line.split() for line in islice(file, 1, None))
            yield from (row[1] for row in takewhile(lambda row: row[3] == _LISTEN, rows))
