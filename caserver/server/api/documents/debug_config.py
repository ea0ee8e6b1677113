"""``DebugConfig`` in ``/v1/agent/self``: the settings of this server under Consul's names, without secrets."""

from __future__ import annotations

from collections.abc import Iterable

from caserver.common.net.host_port import host_port
from caserver.common.net.unix_socket import UnixSocket
from caserver.server.api.documents.servers import CONSUL_VERSION, contact_text, node_id, revision, tagged
from caserver.server.authority.cluster_servers import TRAILING_MAX
from caserver.server.config.agent_config import AgentConfig
from caserver.server.config.listeners import DISABLED, HTTPAddress
from caserver.server.config.tls_settings import TLSFiles
from caserver.server.state.stored.acl import ACLMode

# Names -> their value on every server: features of Consul that caserver lacks, and secrets.
_CONSTANT = {
    "ACLEnableKeyListPolicy ACLEnableTokenPersistence ACLTokenReplication AutoEncryptAllowTLS AutoEncryptTLS "
    "AutopilotCleanupDeadServers AutopilotDisableUpgradeMigration ConnectMeshGatewayWANFederationEnabled "
    "DNSUseCache EnableAgentTLSForChecks EnableCentralServiceConfig EnableDebug EnableLocalScriptChecks "
    "EnableRemoteScriptChecks EncryptVerifyIncoming EncryptVerifyOutgoing LeaveOnTerm NonVotingServer "
    "RejoinAfterLeave TranslateWANAddrs": False,
    "DisableAnonymousSignature DisableCoordinates DisableHostNodeID DisableKeyringFile DisableRemoteExec "
    "DisableUpdateCheck ServerMode SkipLeaveOnInt": True,
    "AutopilotRedundancyZoneTag AutopilotUpgradeVersionTag PidFile SegmentName ServerName UIDir VersionPrerelease": "",
    "DNSPort GRPCPort SerfPortLAN SerfPortWAN": DISABLED,
    "AutopilotMinQuorum": 0,
    "Checks ConfigEntryBootstrap DNSAddrs DNSRecursors GRPCAddrs PrimaryGateways RetryJoinLAN RetryJoinWAN "
    "Segments Services StartJoinAddrsLAN StartJoinAddrsWAN Watches": (),
    "ACLAgentMasterToken ACLAgentToken ACLMasterToken ACLReplicationToken ACLToken EncryptKey KeyFile": "hidden",
}
_NO_TLS = TLSFiles(None, None, None, verify_incoming=False, min_version="tls12")  # shown for a server without HTTPS


def debug_config(config: AgentConfig, mode: ACLMode, contact_max: float, size: int) -> dict[str, object]:
    """Return the settings by name; ``size`` servers are listed, and unhealthy after ``contact_max`` seconds of silence."""
    constant = {name: value for names, value in _CONSTANT.items() for name in names.split()}
    return dict(sorted((constant | _server(config, mode, contact_max, size) | _listeners(config)).items()))


def _server(config: AgentConfig, mode: ACLMode, contact_max: float, size: int) -> dict[str, object]:
    host = config.own_address
    port = config.peers[config.node_name].server_port if config.node_name in config.peers else config.ports.server
    return {
        "ACLDatacenter": config.datacenter,
        "ACLDefaultPolicy": "allow" if mode.default_allow else "deny",
        "ACLDownPolicy": "deny" if config.acl.down_deny else "extend-cache",
        "ACLsEnabled": mode.enabled,
        "AdvertiseAddrLAN": host,
        "AdvertiseAddrWAN": host,
        "AutopilotLastContactThreshold": contact_text(contact_max),
        "AutopilotMaxTrailingLogs": TRAILING_MAX,
        "AutopilotServerStabilizationTime": "0s",
        "BindAddr": config.bind_addr,
        "Bootstrap": size <= 1,
        "BootstrapExpect": size if size > 1 else 0,
        "ConnectCAConfig": {},  # the file may have secrets here
        "ConnectCAProvider": config.connect.ca_provider or "",
        "ConnectEnabled": config.connect.enabled,
        "DNSDomain": "consul.",
        "DataDir": "" if config.data_dir is None else str(config.data_dir),
        "Datacenter": config.datacenter,
        "DevMode": config.dev,
        "Logging": {"LogJSON": config.log_json, "LogLevel": config.log_level},
        "NodeID": node_id(config.node_name, config.datacenter),
        "NodeMeta": {},
        "NodeName": config.node_name,
        "PrimaryDatacenter": config.datacenter,
        "RPCAdvertiseAddr": _tcp(host, port),
        "RPCBindAddr": _tcp(config.bind_addr, config.ports.server),
        "RPCHoldTimeout": contact_text(config.rpc_hold_timeout),
        "Revision": revision(),
        "ServerPort": config.ports.server,
        "TaggedAddresses": tagged(host),
        "Version": CONSUL_VERSION,
    }


def _listeners(config: AgentConfig) -> dict[str, object]:
    return {
        "AllowWriteHTTPFrom": [str(each) for each in config.http.write_from],
        "ClientAddrs": list(config.listen.hosts),
        "HTTPAddrs": _addresses(config.listen.http, config.ports.http),
        "HTTPMaxConnsPerClient": config.limits.http_max_conns_per_client,
        "HTTPPort": config.ports.http or DISABLED,
        "HTTPSAddrs": _addresses(config.listen.https, config.ports.https) if config.tls is not None else [],
        "HTTPSPort": config.ports.https or DISABLED,
        "HTTPBlockEndpoints": list(config.http.block_endpoints),
        "HTTPResponseHeaders": dict(config.http.response_headers),
        **_tls(config.tls or _NO_TLS),
        **_first_socket(config.listen.http),
    }


def _tls(tls: TLSFiles) -> dict[str, object]:
    return {
        "CAFile": _text(tls.ca_file),
        "CAPath": _text(tls.ca_path),
        "CertFile": _text(tls.cert_file),
        "TLSCipherSuites": list(tls.cipher_suites),
        "TLSMinVersion": tls.min_version,
        "TLSPreferServerCipherSuites": tls.prefer_server_ciphers,
        "VerifyIncoming": tls.verify_incoming,
        "VerifyIncomingHTTPS": tls.verify_incoming,
    }


def _first_socket(places: Iterable[HTTPAddress]) -> dict[str, object]:
    socket = next((each for each in places if isinstance(each, UnixSocket)), None)
    group, mode, user = (None, None, None) if socket is None else (socket.group, socket.mode, socket.user)
    return {
        "UnixSocketGroup": _text(group),
        "UnixSocketMode": "" if mode is None else f"{mode:04o}",
        "UnixSocketUser": _text(user),
    }


def _text(value: object) -> str:
    return "" if value is None else str(value)


def _addresses(places: Iterable[HTTPAddress], port: int | None) -> list[str]:
    found = [_tcp(each, port) if isinstance(each, str) and port else str(each) for each in places]
    return [each for each in found if "://" in each]


def _tcp(host: str, port: int) -> str:
    return f"tcp://{host_port(host, port)}"
