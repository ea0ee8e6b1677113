"""The public listeners of a server.

Step 1 of a leaf: receive the request.
"""

from __future__ import annotations

from collections.abc import Sequence
from http import HTTPStatus
from ssl import SSLContext

from msgspec import Struct
from msgspec.structs import replace

from caserver.common.net.listening import OPENING_SECONDS, Address, Limits
from caserver.common.net.unix_socket import UnixSocket
from caserver.errors import ErrorCode
from caserver.server.api.call import NodeView
from caserver.server.api.http.front import Entrance, Front, bare_answer
from caserver.server.api.http.origin import Hosts, Restrictions
from caserver.server.api.serving.responder import Responder

IDLE_DEADLINE = 120.0  # seconds for the head of a later request, and between two requests of a connection
SHUTDOWN_DEADLINE = 10.0  # seconds for running requests when the server closes
FLUSH_DEADLINE = 1.0  # seconds for their answers to leave
CONNECTIONS_PER_CLIENT = 200
CONNECTIONS = 1024


class Listener(Struct, frozen=True):
    """One address to listen on; port 0 takes a free one, ``tls`` makes it HTTPS.

    ``exposed``: plain HTTP that other machines can reach; only loopback connections get routes with secrets there.
    """

    host: str | UnixSocket
    port: int = 0
    tls: SSLContext | None = None
    exposed: bool = False

    @property
    def address(self) -> Address:
        """Address or path to bind."""
        return self.host if isinstance(self.host, UnixSocket) else (self.host, self.port)


class ApiServer:
    """Serves the HTTP API of one server."""

    def __init__(
        self,
        node: NodeView,
        listeners: Sequence[Listener],
        *,
        connections_per_client: int = CONNECTIONS_PER_CLIENT,
        connections: int = CONNECTIONS,
        hosts: Hosts | None = None,
        idle_deadline: float = IDLE_DEADLINE,
        opening_deadline: float = OPENING_SECONDS,
        restrictions: Restrictions | None = None,
        unauthenticated_per_second: float = 0.0,
    ) -> None:
        """Configure the server; ``start`` binds the listeners.

        ``connections``: maximum for each listener. ``connections_per_client``: maximum from one address.
        ``opening_deadline``: seconds for the TLS handshake and the head of the first request together.
        ``idle_deadline``: seconds for the head of each later request.
        ``unauthenticated_per_second``: rate limit for unauthenticated requests while ACLs are on; 0 means none.
        """
        self._listeners = tuple(listeners)
        self._responder = Responder(
            node,
            hosts=hosts or Hosts(),
            restrictions=restrictions or Restrictions(),
            rate=unauthenticated_per_second,
        )
        self._front = Front(self._responder.begin, clock=node.clock, idle_seconds=idle_deadline)
        self._limits = Limits(
            connections,
            connections_per_client,
            opening_deadline,
            bare_answer(HTTPStatus.SERVICE_UNAVAILABLE, ErrorCode.UNAVAILABLE),
        )
        self._entrances: list[Entrance] = []

    async def start(self) -> None:
        """Bind all listeners, or none: OSError if an address cannot be bound."""
        try:
            for each in self._listeners:
                entrance = Entrance(self._front, each.address, limits=self._limits, tls=each.tls, exposed=each.exposed)
                await entrance.listening.start()
                self._entrances.append(entrance)
        except OSError:
            await self.close()
            raise

    @property
    def addresses(self) -> list[tuple[str, int]]:
        """Host and port of each bound TCP socket, in the order of the listeners."""
        return [found for each in self._entrances for found in each.listening.addresses]

    @property
    def shown(self) -> list[str]:
        """All bound sockets as text."""
        return [found for each in self._entrances for found in each.listening.shown]

    def renew(
        self,
        listeners: Sequence[Listener],
        *,
        connections_per_client: int,
        hosts: Hosts,
        restrictions: Restrictions,
        unauthenticated_per_second: float = 0.0,
    ) -> None:
        """Apply changed settings without a pause; open connections keep their TLS settings.

        ValueError if an address changed, or if TLS was turned on or off.
        """
        if [each.address for each in listeners] != [each.address for each in self._listeners]:
            raise ValueError("a running server cannot change its addresses")
        self._listeners = tuple(listeners)
        self._limits = replace(self._limits, per_client=connections_per_client)
        self._responder.renew(hosts=hosts, restrictions=restrictions, rate=unauthenticated_per_second)
        for entrance, listener in zip(self._entrances, listeners, strict=False):
            entrance.exposed = listener.exposed
            entrance.listening.renew(limits=self._limits, tls=listener.tls)

    async def close(self, *, grace: float = SHUTDOWN_DEADLINE) -> None:
        """Stop listening, cancel blocking queries, and give other requests ``grace`` seconds to end."""
        entrances, self._entrances = self._entrances, []
        for each in entrances:
            each.listening.close()
        await self._responder.close(grace)
        await self._front.close(FLUSH_DEADLINE)
        for each in entrances:
            await each.listening.wait_closed()
