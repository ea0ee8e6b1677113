"""The settings of one server, read from files, environment and flags. All faults are reported at once.

``connect { ca_config }`` is passed on as it is: it initializes the replicated CA configuration, whose rules are in
``ca_settings.configuration``. The caller of ``AgentConfig.load`` supplies that check as ``check_ca``.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path

import msgspec

from caserver.common.file_types import exists, is_dir
from caserver.common.net.host_port import host_port
from caserver.common.settings import sources
from caserver.common.settings.log_settings import read_log_level
from caserver.common.settings.paths import may_reach
from caserver.common.text.fields import Fault, FaultyConfig, Fields, Secret
from caserver.errors import InvalidConfig
from caserver.server.config.acl_settings import ACLSettings, read_acl
from caserver.server.config.addresses import (
    ANY_IPV4,
    ANY_IPV6,
    has_ipv6,
    is_host,
    is_loopback,
    is_wildcard,
    read_address,
)
from caserver.server.config.audit_settings import AuditSettings, read_audit
from caserver.server.config.consul_keys import JOIN_KEYS
from caserver.server.config.device_settings import DeviceSettings, read_device
from caserver.server.config.former_keys import without_sources
from caserver.server.config.interfaces import local_interfaces
from caserver.server.config.known_keys import DEFAULTS, KEYS
from caserver.server.config.listeners import (
    HTTPSettings,
    Limits,
    ListenOn,
    Ports,
    read_http,
    read_limits,
    read_listen_on,
    read_ports,
)
from caserver.server.config.reader import ConfigReader
from caserver.server.config.seal_settings import check_secrets, read_sealing
from caserver.server.config.servers import (
    Peer,
    check_joins,
    machine_address,
    read_node_name,
    read_own_address,
    read_peers,
    read_secrets,
)
from caserver.server.config.snapshot_settings import SnapshotSettings, read_snapshot
from caserver.server.config.tls_settings import CheckTLS, TLSFiles, read_tls
from caserver.server.keys.sealed_secret.sealing import BLOCK, Sealing

_DATACENTER = re.compile(r"[A-Za-z0-9_-]{1,63}")
CheckCA = Callable[["ConnectSettings"], object]  # raises InvalidConfig


class ConnectSettings(msgspec.Struct, frozen=True):
    """Whether this cluster has a CA, and the configuration that initializes it."""

    enabled: bool
    ca_provider: str | None
    ca_config: Mapping[str, object]  # may hold a private key
    file_dir: Path | None = None  # directory of files that a CA configuration may name; None: it may name none
    authorize_default: str | None = None  # allow or deny connections between services; None: as the policy of ACLs
    pkcs11: DeviceSettings | None = None

    __repr__ = object.__repr__  # hides the secrets


class AgentConfig(msgspec.Struct, frozen=True):
    """The checked settings of one server."""

    node_name: str
    datacenter: str
    data_dir: Path | None  # None: everything stays in memory (-dev)
    dev: bool
    rejoin: bool  # without a vote in its data directory, this server begins as a learner
    bind_addr: str
    own_address: str  # address of this server in answers to clients
    listen: ListenOn
    ports: Ports
    peers: Mapping[str, Peer]  # by name: this server and its first contacts; empty: a single server
    # The first seals and issues; empty: a single server that generates its own. ``known_keyring`` opens sealed ones.
    cluster_secrets: tuple[Secret, ...]
    connect: ConnectSettings
    acl: ACLSettings
    audit: AuditSettings
    tls: TLSFiles | None
    raft_multiplier: int
    rpc_hold_timeout: float  # seconds
    limits: Limits
    http: HTTPSettings
    log_level: str  # trace, debug, info, warn or error
    log_json: bool
    warnings: tuple[str, ...] = ()
    snapshot: SnapshotSettings = SnapshotSettings()
    join_existing: bool = False  # like ``rejoin``, but only for an empty data directory
    sealing: Sealing | None = None  # None: the secrets are stored plain
    names_datacenter: bool = True  # otherwise ``datacenter`` is the default, or that of the last start

    @property
    def auto_tls(self) -> bool:
        """Whether this server issues the certificate of HTTPS itself."""
        return self.tls is not None and self.tls.cert_file is None

    def https_names(self) -> tuple[str, ...]:
        """Return the names for the certificate of HTTPS that this server issues itself."""
        own = [self.node_name, self.own_address, "localhost", "127.0.0.1", "::1"]
        for each in self.listen.https:
            if isinstance(each, str):
                own += [str(found.address) for found in local_interfaces()] if is_wildcard(each) else [each]
        return *filter(is_host, own), *(self.tls.names if self.tls else ())

    def https_servers(self, listed: Sequence[str] = ()) -> tuple[str, ...]:
        """Return the ``listed`` hosts, or those of the settings, with this server's port of HTTPS; none without HTTPS."""
        own = [each for each in self.listen.https if isinstance(each, str)]
        if self.ports.https is None or not own:
            return ()
        hosts = listed or [each.address for each in self.peers.values()] or [self.own_address]
        if not self.peers and is_loopback(self.own_address):  # nobody has named an address for clients
            hosts = [machine_address() if is_wildcard(each) else each for each in self.public_https] or own
        return tuple(dict.fromkeys(host_port(each, self.ports.https) for each in hosts))

    @property
    def exposed(self) -> tuple[str, ...]:
        """Addresses where plain HTTP can be read on the network, unless the operator accepted that."""
        return tuple(str(each) for each in self.listen.http if self.ports.http and self.http.exposes(each))

    @property
    def unauthenticated(self) -> tuple[str, ...]:
        """Public HTTPS addresses where clients need neither a token nor a certificate, unless the operator accepted that."""
        asks_for_token = self.acl.enabled and not self.acl.default_allow
        asks_for_certificate = self.tls is None or self.tls.verify_incoming
        return (
            () if asks_for_token or asks_for_certificate or self.http.allow_unauthenticated_https else self.public_https
        )

    @property
    def public_https(self) -> tuple[str, ...]:
        """Addresses where other machines can reach HTTPS."""
        if self.ports.https is None:
            return ()
        return tuple(each for each in self.listen.https if isinstance(each, str) and not is_loopback(each))

    @classmethod
    def load(
        cls,
        paths: Sequence[str],
        *,
        flags: Mapping[str, object],
        environ: Mapping[str, str],
        hostname: str,
        check_ca: CheckCA | None = None,
        check_tls: CheckTLS | None = None,
    ) -> AgentConfig:
        """Read ``paths`` (files, or directories of files) in order, then ``environ``, then ``flags``; the last one wins.

        ``flags`` maps dotted keys to values. It may also have ``dev``, ``rejoin``, ``hcl`` (texts that override everything)
        and ``config_format`` (of all files, whatever their names). Raises FaultyConfig with one fault a line.
        """
        given = dict(flags)
        dev, rejoin = bool(given.pop("dev", False)), bool(given.pop("rejoin", False))
        pieces, file_format = _texts(given.pop("hcl", ())), given.pop("config_format", None)
        settings = sources.gather(
            paths,
            flags=given,
            environ=environ,
            keys=KEYS,
            pieces=pieces,
            file_format=None if file_format is None else str(file_format),
        )
        reader = ConfigReader(settings, dev=dev, hostname=hostname)
        config = _read(reader, check_ca, check_tls, rejoin=rejoin)
        faults = [*settings.faults, *map(settings.located, reader.faults)]
        if faults:
            raise FaultyConfig([replace(fault, heading="") for fault in faults])
        return config


def _texts(given: object) -> tuple[str, ...]:
    return tuple(map(str, given)) if isinstance(given, Sequence) else ()


def _read(reader: ConfigReader, check_ca: CheckCA | None, check_tls: CheckTLS | None, *, rejoin: bool) -> AgentConfig:
    top, given = reader.top(), reader.settings.values
    join_existing = top.flag("join_existing")
    peers = read_peers(reader, top.mapping("peer"), join_existing=join_existing)
    node_name = read_node_name(reader, top, peers)
    check_joins(reader, {key: given[key] for key in JOIN_KEYS if key in given}, peers, node_name)
    tls = read_tls(reader, top, check_tls)
    multiplier, hold_timeout = _performance(reader, top.mapping("performance"))
    bind_addr = read_address(top, "bind_addr", peers[node_name].address if node_name in peers else "127.0.0.1")
    config = AgentConfig(
        node_name=node_name,
        datacenter=_datacenter(top),
        names_datacenter=bool(top.raw("datacenter")),
        data_dir=_data_dir(reader, top),
        dev=reader.dev,
        rejoin=rejoin,
        join_existing=join_existing,
        bind_addr=ANY_IPV4 if bind_addr == ANY_IPV6 and not has_ipv6() else bind_addr,  # "::" includes IPv4
        own_address=read_own_address(reader, top, peers.get(node_name), bind_addr=bind_addr),
        listen=read_listen_on(reader, top),
        ports=read_ports(reader, top.mapping("ports"), peers.get(node_name), has_tls=tls is not None),
        peers=peers,
        cluster_secrets=read_secrets(reader, top, peers),
        connect=_connect(reader, top, check_ca),
        acl=read_acl(reader, top.mapping("acl")),
        audit=read_audit(reader, top.mapping("audit")),
        snapshot=read_snapshot(reader, top.mapping("snapshot")),
        tls=tls,
        raft_multiplier=multiplier,
        rpc_hold_timeout=hold_timeout,
        limits=read_limits(reader, top.mapping("limits")),
        http=read_http(reader, top),
        log_level=read_log_level(top),
        log_json=top.flag("log_json"),
    )
    sealing = read_sealing(reader, top.mapping(BLOCK), config.data_dir)
    check_secrets(reader, config.cluster_secrets, sealing)
    reader.done(top)
    if config.exposed:
        reader.warnings.append(
            f"client_addr: {', '.join(config.exposed)} is not loopback and port {config.ports.http} is plain HTTP, so "
            "private keys and the configuration are served there only over loopback; use HTTPS, which "
            "tls { auto = true } turns on, or accept the risk with http_config { allow_insecure_http = true }"
        )
    if config.unauthenticated and not reader.incomplete:
        key = "addresses.https" if ("addresses", "https") in reader.settings.origins else "client_addr"
        problem = (
            f"{', '.join(config.unauthenticated)} is not loopback, and any client can read every private key there"
        )
        remedy = (
            'set acl { enabled = true, default_policy = "deny" }, or verify_incoming = true with ca_file; '
            "to accept the risk, set http_config { allow_unauthenticated_https = true }"
        )
        reader.faults.append(Fault(key, problem, remedy))
    if config.snapshot.dir is not None and not config.cluster_secrets:
        remedy = "set cluster_secret" if config.dev else "copy the file cluster_secret of data_dir to another machine"
        reader.warnings.append(f"snapshot: backups are useless without the secret that this server generates; {remedy}")
    if config.connect.enabled:
        _warn_of_separate_ca(reader, config.datacenter)
    if reader.ignored:
        reader.warnings.append(
            f"ignored settings of Consul, which have no meaning here: {', '.join(sorted(reader.ignored))}"
        )
    return msgspec.structs.replace(config, sealing=sealing, warnings=tuple(reader.warnings))


def _warn_of_separate_ca(reader: ConfigReader, datacenter: str) -> None:
    """Warn of the file of a secondary datacenter or of a client agent: Consul would use the root of other servers."""
    given, reasons = reader.settings.values, {}
    if (primary := given.get("primary_datacenter")) and str(primary).lower() != datacenter:
        reasons["primary_datacenter"] = f'"{primary}" is not this datacenter ("{datacenter}")'
    if given.get("server") is False:
        reasons["server"] = "false"
    for key, reason in reasons.items():
        reader.ignored.remove(key)
        reader.warnings.append(
            f"{key}: {reason}; unlike Consul, this agent is a server and initializes a separate CA; "
            f"if you want that, remove {key}; otherwise run `caserver workload` against the existing servers"
        )


def is_datacenter(name: str) -> bool:
    """Return whether a datacenter may have this name."""
    return _DATACENTER.fullmatch(name) is not None


def _datacenter(top: Fields) -> str:
    datacenter = (
        top.text("datacenter") or DEFAULTS["datacenter"]
    ).lower()  # lower case as in Consul: it is part of every identity
    if not is_datacenter(datacenter):
        top.fault("datacenter", f'"{datacenter}" is not a datacenter name', "use letters, digits, hyphens, underscores")
    return datacenter


def _data_dir(reader: ConfigReader, top: Fields) -> Path | None:
    text = top.text("data_dir")
    if reader.dev:
        if text:
            reader.warnings.append("data_dir: ignored, because -dev keeps everything in memory")
        return None
    if not text:
        if not reader.incomplete:
            top.fault("data_dir", "missing", 'give this server its own directory, data_dir = "/var/lib/caserver"')
        return None
    path = Path(text)
    if may_reach(top, "data_dir", path) and exists(path) and not is_dir(path):
        top.fault("data_dir", f"{path} is not a directory", "give this server its own directory")
    return path


def _performance(reader: ConfigReader, given: Mapping[str, object]) -> tuple[int, float]:
    fields = reader.section("performance", given)
    multiplier = fields.integer("raft_multiplier", DEFAULTS["performance.raft_multiplier"], low=1, high=10)
    hold_timeout = fields.duration("rpc_hold_timeout", DEFAULTS["performance.rpc_hold_timeout"], low=0.1, high=60.0)
    reader.done(fields)
    return multiplier, hold_timeout


def _connect(reader: ConfigReader, top: Fields, check_ca: CheckCA | None) -> ConnectSettings:
    fields = reader.section("connect", top.mapping("connect"))
    # Name of authorize_default since Consul 1.17.
    newer = top.text("default_intention_policy", one_of=("allow", "deny"))
    connect = ConnectSettings(
        enabled=fields.flag("enabled", default=reader.dev),
        ca_provider=fields.text("ca_provider"),
        ca_config=without_sources(fields.mapping("ca_config")),
        file_dir=_file_dir(fields),
        authorize_default=fields.text("authorize_default", newer, one_of=("allow", "deny")),
        pkcs11=read_device(reader, fields.mapping("pkcs11")),
    )
    reader.done(fields)
    if check_ca is not None and not fields.faults:
        try:
            check_ca(connect)
        except FaultyConfig as exc:
            reader.faults.extend(_ca_faults(exc.faults))
        except InvalidConfig as exc:
            reader.faults.append(Fault("connect.ca_config", exc.detail))
    if not connect.enabled:
        reader.warnings.append(
            "connect.enabled: false, so this server creates no CA, and serves only one that its cluster already has; "
            "to create a CA, set connect { enabled = true }"
        )
    return connect


def _file_dir(fields: Fields) -> Path | None:
    text = fields.text("file_dir")
    if not text:
        return None
    path = Path(text)
    if not path.is_absolute():
        fields.fault("file_dir", f'"{text}" is not absolute', 'name a directory, file_dir = "/etc/caserver/vault"')
    elif may_reach(fields, "file_dir", path / "file") and not is_dir(path):
        fields.fault("file_dir", f"{path} is not a directory", "create it, or remove file_dir")
    return path


def _ca_faults(faults: Sequence[Fault]) -> list[Fault]:
    """Place the faults in the block ``connect``, after the lines that Consul prints for the first one."""
    heading = [Fault("ca_config", line) for line in faults[0].heading.splitlines() if line.strip()]
    return [replace(fault, field=f"connect.{fault.field}") for fault in (*heading, *faults)]
