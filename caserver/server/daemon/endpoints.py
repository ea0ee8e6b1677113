"""The public listeners as the settings describe them: addresses, TLS, and the host names of this server."""

from __future__ import annotations

from contextlib import suppress
from datetime import datetime
from pathlib import Path
from ssl import SSLContext

from msgspec import Struct

from caserver.common.environment import SystemEntropy
from caserver.common.net.unix_socket import UnixSocket
from caserver.common.text.fields import Secret
from caserver.server.api.http.origin import Hosts, Restrictions
from caserver.server.api.serving.server import Listener
from caserver.server.config.agent_config import AgentConfig
from caserver.server.config.listener_tls import read_certificate
from caserver.server.config.tls_settings import TLSFiles
from caserver.server.daemon.health import Validity
from caserver.server.keys.https_ca import HttpsCA, day_of


class Stamp(Struct, frozen=True):
    """The day of an issued certificate, and the versions of the files of HTTPS."""

    day: datetime | None = None
    files: tuple[object, ...] = ()


class Endpoints(Struct, frozen=True):
    """Where clients connect, by which names, and which requests are refused there."""

    listeners: tuple[Listener, ...]
    hosts: Hosts
    restrictions: Restrictions
    certificate: Validity | None = None  # of the HTTPS listeners
    stamp: Stamp = Stamp()
    client_cas: tuple[str, ...] = ()  # PEM


def read_endpoints(
    config: AgentConfig, https_ca: HttpsCA, now: datetime, client_cas: tuple[str, ...] = ()
) -> Endpoints:
    """Read or issue the certificate, and read the CAs unless they are given; InvalidConfig names every unusable file."""
    http = config.http
    restrictions = Restrictions(http.block_endpoints, http.write_from, http.response_headers)
    if config.tls is None:
        return Endpoints(_listeners(config, None), _hosts(config, ()), restrictions)
    stamp = tls_stamp(config.tls, now)  # first, so that a change during the read is noticed later
    if client_cas:
        stamp = Stamp(stamp.day)  # without the files, so that the next check reads them again
    found = read_certificate(config.tls, _issued(config, config.tls, https_ca, now), client_cas)
    listeners, hosts = _listeners(config, found.context), _hosts(config, found.names)
    return Endpoints(listeners, hosts, restrictions, found.validity, stamp, found.client_cas)


def tls_stamp(tls: TLSFiles | None, now: datetime) -> Stamp:
    """Return a value that changes when a file of HTTPS changes, or the server must issue a new certificate."""
    if tls is None:
        return Stamp()
    files = [each for each in (tls.cert_file, tls.key_file, tls.ca_file, tls.ca_path) if each]
    with suppress(OSError):
        files += sorted(tls.ca_path.iterdir()) if tls.ca_path else ()
    return Stamp(None if tls.cert_file else day_of(now), tuple(map(_version, files)))


def _version(file: Path) -> tuple[int, int, int] | None:
    try:
        found = file.stat()
    except OSError:
        return None
    return found.st_ino, found.st_size, found.st_ctime_ns


def _issued(config: AgentConfig, tls: TLSFiles, https_ca: HttpsCA, now: datetime) -> tuple[str, Secret] | None:
    if tls.cert_file is not None:
        return None
    return https_ca.issue(config.https_names(), now, SystemEntropy())


def _listeners(config: AgentConfig, context: SSLContext | None) -> tuple[Listener, ...]:
    found = []
    for where in config.listen.http:
        if isinstance(where, UnixSocket):
            found.append(Listener(where))
        elif config.ports.http is not None:
            found.append(Listener(where, config.ports.http, exposed=config.http.exposes(where)))
    if context is None:
        return tuple(found)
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
