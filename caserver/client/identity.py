"""The identity of a service as TLS contexts that renew themselves and check who the peer is.

``ssl`` cannot remove a root from a context, or exchange certificate and key at once. So ``PeerContext`` makes a new context
whenever the identity has changed, and passes each new connection to the newest one. Open connections stay as they are.
"""

from __future__ import annotations

import logging
import os
import socket
import ssl
from collections.abc import Callable, Collection, Iterable, Sequence
from functools import partial
from pathlib import Path
from typing import Any, ClassVar, Protocol, Self
from weakref import WeakKeyDictionary

from caserver.client.client import ClientError
from caserver.client.directory import Directory
from caserver.client.feed import Feed
from caserver.client.leaf import Identities
from caserver.client.peers import Peers, whole_id
from caserver.client.reports import OwnReporter
from caserver.client.servers import Servers
from caserver.client.state_file import read_state, write_state
from caserver.client.usable import Usable
from caserver.commands import System
from caserver.common.environment import Clock, SystemClock
from caserver.common.systems import require
from caserver.common.text.values import is_spiffe_id
from caserver.errors import InvalidRequest
from caserver.pki import tls
from caserver.pki.spiffe import (
    NAMESPACE,  # noqa: F401 - release 0.2.0 offered this name here
    named_service,
    service_name,
)

FIRST_WITHIN = 60.0  # seconds until the first certificate
CATCH_UP_WITHIN = 3.0  # seconds that a start from the state file waits for the servers
CONTEXT_SECONDS = 300.0  # life of a context; clients with TLS 1.2 can resume sessions, which skips the verification

_log = logging.getLogger("caserver.client")


class Source(Protocol):
    """Keeps identities current: the workload agent, the servers, or a directory."""

    @property
    def identities(self) -> Identities:
        """The newest identities; never blocks."""
        ...

    def wait(self, seen: int, timeout: float | None = None) -> Identities:
        """Return the identities once their version is above ``seen``, or after ``timeout`` seconds the present ones."""
        ...

    def problem(self, service: str) -> str:
        """Return why there is no new certificate for this service, or an empty text."""
        ...

    def close(self) -> None:
        """End the renewal."""
        ...


class Identity:
    """The identity of a service, renewed in the background until it is closed.

    ``Identity("web").context(peers=["api"])`` is a TLS context for servers and clients. Threads and event loops can share it.
    """

    def __init__(
        self,
        service: str,
        *,
        socket: str = "",
        servers: Sequence[str] = (),
        source: Source | None = None,
        timeout: float = FIRST_WITHIN,
        trust_domain: str = "",
        state_file: str | Path = "",
        directory: str | Path = "",
    ) -> None:
        """Wait for the first certificate; ClientError after ``timeout`` seconds without one.

        ``service`` is a name or a SPIFFE ID. The certificate comes from the workload agent at ``socket`` (``unix:///path``),
        from any of the ``servers``, from the files in ``directory``, or from ``source``.
        Without them, SPIFFE_ENDPOINT_SOCKET or CASERVER_HTTP_ADDR names the place.

        ``trust_domain`` is the only one to accept. ``state_file`` keeps certificate, key and roots for the next start.
        """
        require(System.LINUX, "Identity", ClientError)
        given, service = service, _name(service)
        if directory:
            others = {"socket": socket, "servers": servers, "source": source, "state_file": state_file}
            if given := " and ".join(name for name, value in others.items() if value):
                raise ValueError(f"directory cannot be combined with {given}: the identity comes only from its files")
            source = Directory(Path(directory), service, trust_domain)
        self._usable = usable = Usable(service)
        source = source or _source(given, usable, socket, servers, trust_domain, state_file, timeout)
        self._service, self._source, self._process = service, source, os.getpid()
        clock = SystemClock()
        end = clock.monotonic() + timeout
        identities = usable.of(source.identities)
        while service not in identities.leaves or identities.bundle is None:
            left = end - clock.monotonic()
            if left <= 0:
                problem = self.problem
                source.close()
                reason = f": {problem}" if problem else ""
                raise ClientError(f"no certificate for service {service} within {timeout:g} seconds{reason}")
            identities = usable.of(source.wait(identities.version, left))
        if is_spiffe_id(given) and (found := identities.leaves[service].spiffe_id) != named_service(given).uri:
            source.close()
            raise ClientError(f"the certificate is for {found}, not for {given}; check the ID")

    @property
    def problem(self) -> str:
        """Why certificate or roots cannot be renewed at present; empty if nothing is wrong."""
        self._usable.of(self._source.identities)
        return "; ".join(filter(None, (self._usable.problem, self._source.problem(self._service))))

    def context(self, *, peers: str | Collection[str] = (), any_service: bool = False) -> ssl.SSLContext:
        """Return a TLS context that accepts only these services, or any service of the trust domain.

        A peer is the name of a service, or a whole SPIFFE ID, also that of a partner's workload.
        The context always uses the newest certificates. ALPN protocols can be set on it; its other settings have no effect.
        """
        names = frozenset([peers] if isinstance(peers, str) else peers)
        if bool(names) == any_service:
            raise ValueError('name the services that may be the peer: peers=["api"]; or use any_service=True')
        if wrong := sorted(each for each in names if "://" in each and whole_id(each) is None):
            raise ValueError(f'"{wrong[0]}" is not the SPIFFE ID of a workload; write spiffe://TRUST-DOMAIN/PATH')
        return PeerContext(self._service, self._newest, None if any_service else names, SystemClock())

    def close(self) -> None:
        """End the renewal. Contexts keep working until the certificate expires."""
        self._source.close()

    def _newest(self) -> Identities:
        if os.getpid() != self._process:
            raise RuntimeError("only the parent of a forked process renews the identity: make one in each process")
        return self._usable.of(self._source.identities)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class _ReportingFeed(Feed):
    """A feed that tells the servers that its identity is in effect, and when it ends."""

    def __init__(self, servers: Servers, service: str, usable: Usable, **options: Any) -> None:
        self._own = OwnReporter(servers, usable)
        super().__init__(servers, [service], reporter=self._own, **options)

    def close(self) -> None:
        """Send the last report, and end the threads."""
        self._own.leave()
        super().close()


def _name(given: str) -> str:
    try:
        return service_name(given)
    except InvalidRequest as exc:
        raise ValueError(exc.detail) from None


def _source(
    service: str,
    usable: Usable,
    socket: str,
    servers: Sequence[str],
    trust_domain: str,
    state_file: str | Path,
    timeout: float,
) -> Source:
    if not servers:
        socket = socket or os.environ.get("SPIFFE_ENDPOINT_SOCKET", "")
    if not socket:
        saved = read_state(Path(state_file)) if state_file else None
        if saved and saved.trust and trust_domain not in ("", saved.trust.trust_domain):
            saved = None
        if saved:
            usable.of(saved)  # the first answer may replace its leaf at once
        feed = _ReportingFeed(
            Servers.from_environ(os.environ, servers),
            service,
            usable,
            start_with=saved,
            trust_domain=trust_domain,
            subscribers=[partial(_save, Path(state_file).absolute(), usable)] if state_file else [],
        )
        if service_name(service) in feed.identities.leaves:  # its root may be withdrawn by now
            feed.catch_up(min(timeout, CATCH_UP_WITHIN))
        return feed
    from caserver.client.workload_api import WorkloadAPI  # noqa: PLC0415 - loads the gRPC library

    return WorkloadAPI(socket, trust_domain, subscribers=[usable.of])


def _save(path: Path, usable: Usable, identities: Identities) -> None:
    if identities.trust is None:  # until the first leaf, the file may hold an identity that still works
        return
    try:
        write_state(path, usable.of(identities))
    except OSError as exc:
        _log.warning("cannot write the state file %s: %s", path, exc)


class PeerContext(ssl.SSLContext):
    """A TLS context that passes each connection to a context with the newest certificates.

    Its own settings are those of a context that checks the name of the peer. Libraries such as urllib3 read them.
    """

    def __new__(cls, *_: object) -> Self:
        """Create a context for both sides; ``wrap_socket`` and ``wrap_bio`` know which one is needed."""
        return super().__new__(cls, ssl.PROTOCOL_TLS_CLIENT)

    def __init__(
        self, service: str, newest: Callable[[], Identities], peers: frozenset[str] | None, clock: Clock
    ) -> None:
        """``newest`` returns the identities; ``peers`` are services and SPIFFE IDs, None accepts all of the trust domain."""
        self._service, self._newest, self._peers, self._clock = service, newest, peers, clock
        self._checks = WeakKeyDictionary[ssl.SSLContext, Peers]()  # for each context that is still in use
        self._alpn: tuple[str, ...] = ()
        self._made: dict[bool, tuple[tuple[int, float], ssl.SSLContext]] = {}  # by side
        self._socket_class: type[_Socket] = type("PeerSocket", (_Socket,), {"owner": self})
        self._object_class: type[_Object] = type("PeerObject", (_Object,), {"owner": self})

    def wrap_socket(
        self,
        sock: socket.socket,
        server_side: bool = False,
        do_handshake_on_connect: bool = True,
        suppress_ragged_eofs: bool = True,
        server_hostname: str | bytes | None = None,
        session: ssl.SSLSession | None = None,
    ) -> ssl.SSLSocket:
        """Wrap a socket; a session is not resumed, because every handshake verifies the peer."""
        return self._current(server_side=server_side).wrap_socket(
            sock, server_side, do_handshake_on_connect, suppress_ragged_eofs, server_hostname
        )

    def wrap_bio(
        self,
        incoming: ssl.MemoryBIO,
        outgoing: ssl.MemoryBIO,
        server_side: bool = False,
        server_hostname: str | bytes | None = None,
        session: ssl.SSLSession | None = None,
    ) -> ssl.SSLObject:
        """Wrap two buffers, as event loops do; see ``wrap_socket``."""
        return self._current(server_side=server_side).wrap_bio(incoming, outgoing, server_side, server_hostname)

    def set_alpn_protocols(self, alpn_protocols: Iterable[str]) -> None:
        """Set the protocols for new connections."""
        protocols = tuple(alpn_protocols)
        if protocols != self._alpn:
            self._alpn, self._made = protocols, {}

    def load_verify_locations(self, cafile: object = None, capath: object = None, cadata: object = None) -> None:
        """Do nothing: only the trust bundle counts. ``requests`` passes the public CAs here."""

    def check(self, connection: ssl.SSLSocket | ssl.SSLObject) -> None:
        """Raise SSLCertVerificationError if the peer is none of the accepted services."""
        fault = self._checks[connection.context].fault(connection)
        if fault is None:
            return
        if connection.server_side:  # an event loop hides the error
            _log.warning("refused a client: %s", fault)
        raise ssl.SSLCertVerificationError(fault)

    def _current(self, *, server_side: bool) -> ssl.SSLContext:
        """Return the context with the newest certificates."""
        identities = self._newest()
        age = identities.version, self._clock.monotonic() // CONTEXT_SECONDS
        made, context = self._made.get(server_side, (None, None))
        if context is None or made != age:
            context = self._make(identities, server_side=server_side)
            self._made[server_side] = age, context
        return context

    def _make(self, identities: Identities, *, server_side: bool) -> ssl.SSLContext:
        leaf, bundle = identities.leaves.get(self._service), identities.bundle
        if leaf is None or bundle is None:
            raise ssl.SSLError(f"there is no certificate for service {self._service} any more")
        peers = Peers(leaf, bundle, identities.foreign(self._service), self._peers)
        roots = [each.pem for each in peers.bundles.values()]
        make = tls.server_context if server_side else tls.client_context
        context = make(leaf.chain_pem, leaf.key, ca_pems=roots, minimum=tls.TLS12)  # Envoy's clients use 1.2
        self._checks[context] = peers
        context.sslsocket_class, context.sslobject_class = self._socket_class, self._object_class
        if server_side:
            context.num_tickets = 0  # no sessions with TLS 1.3
        if self._alpn:
            context.set_alpn_protocols(self._alpn)
        return context


class _Checked:
    """Passes no byte before the peer is accepted, also if nobody calls ``do_handshake``."""

    owner: ClassVar[PeerContext]
    _accepted = False

    def do_handshake(self, *arguments: Any) -> None:
        """Perform the handshake and check the peer."""
        super().do_handshake(*arguments)  # type: ignore[misc]  # of ``ssl``, here and below
        self.owner.check(self)  # type: ignore[arg-type]
        self._accepted = True

    def read(self, *arguments: Any) -> bytes:
        """Read decrypted bytes."""
        if not self._accepted:
            self.do_handshake()
        return super().read(*arguments)  # type: ignore[misc,no-any-return]

    def write(self, *arguments: Any) -> int:
        """Encrypt and send bytes."""
        if not self._accepted:
            self.do_handshake()
        return super().write(*arguments)  # type: ignore[misc,no-any-return]


class _Socket(_Checked, ssl.SSLSocket):
    """A connection or a listener."""

    def accept(self) -> tuple[ssl.SSLSocket, Any]:
        """Accept a connection with the newest certificates."""
        connection, address = socket.socket.accept(self)
        at_once: bool = self.do_handshake_on_connect  # type: ignore[attr-defined]  # typeshed has no such arguments of
        ragged: bool = self.suppress_ragged_eofs  # type: ignore[attr-defined]  # ``wrap_socket`` as attributes
        return self.owner.wrap_socket(connection, True, at_once, ragged), address

    def send(self, *arguments: Any) -> int:
        """Encrypt and send bytes."""
        if not self._accepted:
            self.do_handshake()
        return super().send(*arguments)


class _Object(_Checked, ssl.SSLObject):
    """A connection of an event loop."""
