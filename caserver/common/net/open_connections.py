"""The open connections of one listener: counts them for each client, and chooses which one to close for a new one.

A connection with a valid token or client certificate is authenticated and stays open. Of the others, the oldest is closed first.
While ACLs are off, there are no tokens: then connections without a request are closed first, idle ones next, and those that wait
for an answer last.
"""

from __future__ import annotations

import ipaddress
from collections import OrderedDict
from collections.abc import Hashable

_NEW_SHARE = 4  # a quarter of the places is reserved for new connections, so that they have time to send a request
_HOST_BITS = 64


def client_address(host: str) -> str:
    """Return the address that limits count for the IP address ``host``: itself, or its /64 network for IPv6.

    A machine usually has a whole /64, so it can use a new IPv6 address for each connection.
    """
    if ":" not in host:
        return host
    address = ipaddress.IPv6Address(host)
    if address.ipv4_mapped is not None:
        return str(address.ipv4_mapped)
    return f"{ipaddress.IPv6Address(int(address) >> _HOST_BITS << _HOST_BITS)}/{_HOST_BITS}"


class OpenConnections[C: Hashable]:
    """The connections of one listener; every method ignores a connection that is not open."""

    def __init__(self) -> None:
        self._clients: dict[C, str] = {}
        self._of_client: dict[str, dict[C, None]] = {}  # oldest first
        # Every unauthenticated connection is in one of these queues. The first one is closed next.
        self._new: OrderedDict[C, None] = OrderedDict()
        self._idle: OrderedDict[C, None] = OrderedDict()
        self._answering: OrderedDict[C, None] = OrderedDict()
        self._queues = (self._new, self._idle, self._answering)

    def __len__(self) -> int:
        return len(self._clients)

    @property
    def newcomers(self) -> int:
        """Number of unauthenticated connections that have sent no request."""
        return len(self._new)

    def count(self, client: str) -> int:
        """Return how many connections ``client`` has."""
        return len(self._of_client.get(client, ()))

    def add(self, connection: C, client: str) -> None:
        """Add a connection that was just accepted."""
        self._clients[connection] = client
        self._of_client.setdefault(client, {})[connection] = None
        self._new[connection] = None

    def remove(self, connection: C) -> None:
        """Remove a closed connection."""
        client = self._clients.pop(connection, None)
        if client is None:
            return
        self._leave_queue(connection)
        del self._of_client[client][connection]
        if not self._of_client[client]:
            del self._of_client[client]

    def authenticate(self, connection: C) -> None:
        """Mark a connection as authenticated by a token or client certificate."""
        self._leave_queue(connection)

    def reject(self, connection: C) -> None:
        """Mark a connection as unauthenticated: its token may have been revoked."""
        if connection in self._clients and not any(connection in queue for queue in self._queues):
            self._new[connection] = None

    def begin_answer(self, connection: C) -> None:
        """Mark that a request has arrived, while ACLs are off."""
        if self._leave_queue(connection):
            self._answering[connection] = None

    def end_answer(self, connection: C) -> None:
        """Mark that the request was answered."""
        if connection in self._answering:
            del self._answering[connection]
            self._idle[connection] = None

    def to_close(self, client: str | None = None) -> C | None:
        """Return the connection to close for a new one, or None if there is none.

        With ``client``, only the new connections of this client count, because it has reached its limit.
        """
        if client is not None:
            return next((each for each in self._of_client.get(client, ()) if each in self._new), None)
        queues = self._queues
        if len(self._new) * _NEW_SHARE < len(self):
            queues = (self._idle, self._answering, self._new)
        return next((next(iter(queue)) for queue in queues if queue), None)

    def _leave_queue(self, connection: C) -> bool:
        for queue in self._queues:
            if connection in queue:
                del queue[connection]
                return True
        return False
