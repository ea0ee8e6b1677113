"""The public listeners as the settings describe them: addresses, TLS, and the host names of this server."""

from __future__ import annotations

from msgspec import Struct

from caserver.agent.health import Validity
from caserver.api.http.origin import Hosts, Restrictions
from caserver.api.serving.server import Listener
from caserver.config import listener_tls as tls
from caserver.config.agent_config import AgentConfig
from caserver.net.unix_socket import UnixSocket


class Endpoints(Struct, frozen=True):
    """Where clients connect, by which names, and which requests are refused there."""

    listeners: tuple[Listener, ...]
    hosts: Hosts
    restrictions: Restrictions
    certificate: Validity | None = None  # of the HTTPS listeners


def read_endpoints(config: AgentConfig) -> Endpoints:
    """Read the certificates, keys and CAs that ``config`` names; InvalidConfig names every unusable file."""
    http = config.http
    restrictions = Restrictions(http.block_endpoints, http.write_from, http.response_headers)
    listeners = _listeners(config)
    names, validity = ((), None) if config.tls is None else tls.names_and_validity(config.tls)
    return Endpoints(listeners, _hosts(config, names), restrictions, validity)


def _listeners(config: AgentConfig) -> tuple[Listener, ...]:
    found = []
    for where in config.listen.http:
        if isinstance(where, UnixSocket):
            found.append(Listener(where))
        elif config.ports.http is not None:
            found.append(Listener(where, config.ports.http, exposed=config.http.exposes(where)))
    if config.tls is None:
        return tuple(found)
    context = tls.context_of_files(config.tls)
    for where in config.listen.https:
        if isinstance(where, UnixSocket):
            found.append(Listener(where, tls=context))
        elif config.ports.https is not None:
            found.append(Listener(where, config.ports.https, context))
    return tuple(found)


def _hosts(config: AgentConfig, certified: tuple[str, ...]) -> Hosts:
    names = {config.node_name, config.own_address, *config.listen.hosts, *certified}
    names.update(config.peers, (peer.address for peer in config.peers.values()))
    return Hosts(names, trusted=config.http.allowed_hosts)
