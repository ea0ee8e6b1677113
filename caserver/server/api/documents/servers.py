"""JSON answers about servers: members, nodes, checks, health, keys.

There is no gossip: the log lists the servers, and its links tell which are alive.
"""

from __future__ import annotations

import uuid
from collections.abc import Iterable, Mapping
from datetime import datetime
from typing import Annotated, Literal

from msgspec import Meta, Struct, field
from msgspec.structs import replace

from caserver.common.environment import release
from caserver.common.net.host_port import host_port
from caserver.common.text.fields import format_go_duration
from caserver.health.faults import Fault
from caserver.server.api.documents.ca import Coded, Codes, Count, Document, Expiry, instant
from caserver.server.authority.cluster_servers import are_healthy, failure_tolerance
from caserver.server.internode.releases import UNKNOWN, Release
from caserver.server.operations.cluster import RecentEvent, ServersRead
from caserver.server.replication.key_change import KeyHistory, KeyringStatus
from caserver.server.state.stored.acl import ANONYMOUS_ID, ACLState

CONSUL_VERSION = "1.8.7"  # the recorded one; clients enable features by it
SERF_CHECK = "serfHealth"
ALIVE, FAILED = 1, 4  # Serf's numbers for the status of a member
_MILLISECOND = 1e-3  # seconds


class Cluster(Struct, frozen=True):
    """Facts about the cluster that documents about its servers need."""

    datacenter: str
    addresses: Mapping[str, tuple[str, int]]  # name -> Raft address and port; that of another server may be unknown
    size: int  # listed servers
    acls: bool = False

    def raft_address(self, name: str | None) -> str:
        """Return ``host:port`` of a server; empty for an unknown one."""
        if name is None or name not in self.addresses:
            return ""
        host, port = self.addresses[name]
        return host_port(host, port)


class Server(Struct, frozen=True):
    """A server and whether this server is linked to it."""

    name: str
    connected: bool


def node_id(name: str, datacenter: str) -> str:
    """Return the ID of a server: a UUID derived from its name in Consul's DNS."""
    return str(uuid.uuid5(uuid.NAMESPACE_DNS, f"{name}.node.{datacenter}.consul"))


def revision(version: str = "") -> str:
    """Return a release, by default ours, in the place of Consul's commit."""
    return f"caserver-{version or release()}"


def contact_text(seconds: float) -> str:
    """Format a duration as Go does; ``never`` if negative."""
    if seconds < 0:
        return "never"
    if seconds == 0 or seconds >= 1:
        return format_go_duration(seconds)
    unit, factor = ("ms", 1e3) if seconds >= _MILLISECOND else ("µs", 1e6)
    return f"{seconds * factor:.6f}".rstrip("0").rstrip(".") + unit


class Live(Document, frozen=True):
    """Answer of a running process."""

    live: bool = True


class Degradation(Document, frozen=True, omit_defaults=True):
    """Known problem of a server."""

    code: str
    reason: str
    subject: Annotated[str, Meta(description="The ID of the root or cleanup, or the server whose trial fails.")] = ""
    command: Annotated[str, Meta(description="The command in the reason, if it is the whole repair.")] = ""

    @classmethod
    def of(cls, fault: Fault) -> Degradation:
        """Build the document."""
        return cls(fault.code, fault.text, fault.subject, fault.command)


class Readiness(Document, frozen=True):
    """Whether a server can serve, and why it is degraded."""

    ready: bool
    degraded: tuple[Degradation, ...] = ()
    expiring: Annotated[tuple[Expiry, ...], Meta(description="What a person must replace within 90 days.")] = ()


class RaftServer(Document, frozen=True):
    """Server in the Raft configuration."""

    id: str
    node: str
    address: str
    leader: bool
    protocol_version: str
    voter: bool


class RaftConfiguration(Document, frozen=True):
    """Servers of the Raft cluster."""

    servers: tuple[RaftServer, ...]
    index: Count

    @classmethod
    def of(cls, found: ServersRead, cluster: Cluster) -> RaftConfiguration:
        """Build the document; IDs are server names. A connected server that is not listed has no vote."""
        listed, addresses = {each.name: each for each in found.servers}, found.addresses or {}
        servers = (
            RaftServer(
                id=name,
                node=name,
                address=addresses.get(name) or cluster.raft_address(name),
                leader=name in listed and listed[name].leader,
                protocol_version="3",
                voter=name in listed and listed[name].voter,
            )
            for name in sorted({*listed, *addresses})
        )
        return cls(servers=tuple(servers), index=found.list_index or 0)


class PeerAdded(Document, frozen=True):
    """Result of one attempt to add a server."""

    servers: Annotated[tuple[str, ...], Meta(description="Names of the listed servers.")]
    progress: Annotated[str, Meta(description="Why the server is not listed yet; empty once it is.")]
    progress_code: Coded | None


class ServerHealth(Document, frozen=True):
    """Health of one server as the leader sees it."""

    id: str
    name: str
    address: str
    serf_status: Literal["alive", "failed"]
    version: Annotated[str, Meta(description="Release of caserver; empty while the server is not linked.")]
    leader: bool
    last_contact: str
    last_term: Count
    last_index: Count
    healthy: bool
    voter: bool
    stable_since: datetime


class Health(Document, frozen=True, omit_defaults=True):
    """Health of the cluster."""

    healthy: bool
    failure_tolerance: Count
    servers: tuple[ServerHealth, ...]
    degraded: Annotated[
        tuple[Degradation, ...], Meta(description="Problems of the CA on the leader; absent if there are none.")
    ] = ()

    @classmethod
    def of(cls, found: ServersRead, cluster: Cluster, degraded: Iterable[Degradation] = ()) -> Health:
        """Build the document."""
        servers = (
            ServerHealth(
                id=each.name,
                name=each.name,
                address=(found.addresses or {}).get(each.name) or cluster.raft_address(each.name),
                serf_status="alive" if each.connected else "failed",
                version=each.release,
                leader=each.leader,
                last_contact=contact_text(each.last_contact),
                last_term=each.last_term,
                last_index=each.last_index,
                healthy=each.healthy,
                voter=each.voter,
                stable_since=instant(each.stable_since),
            )
            for each in found.servers
        )
        return cls(
            healthy=are_healthy(found),
            failure_tolerance=failure_tolerance(found),
            servers=tuple(servers),
            degraded=tuple(degraded),
        )


class Autopilot(Document, frozen=True, kw_only=True):
    """Limits by which a server counts as healthy. No server is removed or promoted automatically."""

    cleanup_dead_servers: bool = False
    last_contact_threshold: str
    max_trailing_logs: Count
    min_quorum: Count = 0
    server_stabilization_time: str = "0s"
    redundancy_zone_tag: str = ""
    disable_upgrade_migration: bool = False
    upgrade_version_tag: str = ""
    create_index: Count = 1
    modify_index: Count = 1


class KeyringNode(Document, frozen=True):
    """Keys of the cluster secret that one server holds in memory and has stored with its data."""

    node: str
    announced: bool
    keys: tuple[str, ...]
    stored: tuple[str, ...]


class KeyringKey(Document, frozen=True):
    """One key of the cluster secret, and whether it can be removed."""

    id: str
    seals: tuple[str, ...]
    removable: bool
    needed_because: tuple[str, ...]


class KeyringHost(Document, frozen=True):
    """A host that may lack the CA of HTTPS of the new secret."""

    id: str
    name: str
    services: tuple[str, ...]


class Keyring(Document, frozen=True):
    """Cluster secrets by key ID."""

    nodes: tuple[KeyringNode, ...]
    keys: tuple[KeyringKey, ...]
    before_removal: Annotated[tuple[str, ...], Meta(description="Steps for the clients of tls.auto.")] = ()
    before_removal_codes: Codes = ()
    next_step: Annotated[str, Meta(description="Of an unfinished change of the secret.")] = ""
    next_step_code: Coded | None = None
    new_keys: Annotated[tuple[str, ...], Meta(description="Keys that have never sealed on this server.")] = ()
    hosts_behind: tuple[KeyringHost, ...] = ()
    older_roots: Annotated[tuple[str, ...], Meta(description="Trusted roots from before the current secret.")] = ()
    partners_behind: Annotated[
        tuple[str, ...], Meta(description="Partners that may lack the current secret's CA.")
    ] = ()
    machine_methods: Annotated[
        tuple[str, ...], Meta(description="Auth methods whose machine strings change with the secret.")
    ] = ()

    @classmethod
    def of(cls, status: KeyringStatus, history: KeyHistory) -> Keyring:
        """Build the document; it never contains a key."""
        nodes = (
            KeyringNode(name, announced=False, keys=(), stored=())
            if report is None
            else KeyringNode(name, announced=True, keys=tuple(report.held), stored=tuple(report.stored))
            for name, report in status.nodes.items()
        )
        keys = (
            KeyringKey(each.key_id, tuple(each.seals), removable=not each.needed, needed_because=tuple(each.needed))
            for each in status.keys
        )
        new = (each.key_id for each in status.keys if history.held and history.is_new(each.key_id))
        return cls(nodes=tuple(nodes), keys=tuple(keys), new_keys=tuple(new))


class Member(Document, frozen=True):
    """Server as a member of the cluster; the port is that of Raft."""

    name: str
    addr: str
    port: Count
    tags: dict[str, str]
    status: Annotated[int, Meta(description="1: alive, 4: failed")]
    protocol_min: int = 1
    protocol_max: int = 5
    protocol_cur: int = 2
    delegate_min: int = 2
    delegate_max: int = 5
    delegate_cur: int = 4

    @classmethod
    def of(cls, server: Server, cluster: Cluster, *, wan: bool = False) -> Member:
        """Build the document; with ``wan`` the name ends with the datacenter."""
        host, port = cluster.addresses.get(server.name, ("", 0))
        tags = {
            "acls": "1" if cluster.acls else "0",
            "build": f"{CONSUL_VERSION}:{revision()}",
            "dc": cluster.datacenter,
            **({"expect": str(cluster.size)} if cluster.size > 1 else {}),
            "id": node_id(server.name, cluster.datacenter),
            "port": str(port),
            "raft_vsn": "3",
            "role": "consul",
            "segment": "",
            "vsn": "2",
            "vsn_max": "3",
            "vsn_min": "2",
        }
        name = f"{server.name}.{cluster.datacenter}" if wan else server.name
        return cls(name=name, addr=host, port=port, tags=tags, status=ALIVE if server.connected else FAILED)

    def running(self, found: Release | None, level: int) -> Member:
        """Return the member with tags for its release, which is None while it is absent, and for the cluster level."""
        tags = {"build": f"{CONSUL_VERSION}:{revision(found.version if found else UNKNOWN)}", "level": str(level)}
        if found is not None:
            tags["level_max"] = str(found.level)
        return replace(self, tags=dict(sorted((self.tags | tags).items())))


class Node(Document, frozen=True):
    """Server as a node of the catalog."""

    id: str
    node: str
    address: str
    datacenter: str
    tagged_addresses: dict[str, str]
    meta: dict[str, str]
    create_index: Count
    modify_index: Count

    @classmethod
    def of(cls, server: Server, cluster: Cluster, *, index: int) -> Node:
        """Build the document."""
        address = cluster.addresses.get(server.name, ("", 0))[0]
        return cls(
            id=node_id(server.name, cluster.datacenter),
            node=server.name,
            address=address,
            datacenter=cluster.datacenter,
            tagged_addresses=tagged(address),
            meta=META,
            create_index=1,
            modify_index=index,
        )


META = {"consul-network-segment": ""}


def tagged(address: str) -> dict[str, str]:
    """Return the address under the names that Consul uses: by network, and by IP version if it is an IP address."""
    family = "ipv6" if ":" in address else "ipv4"
    if family == "ipv4" and not address.replace(".", "").isdigit():
        return {"lan": address, "wan": address}
    return {"lan": address, f"lan_{family}": address, "wan": address, f"wan_{family}": address}


class Check(Document, frozen=True, kw_only=True):
    """Health check of a node: whether it is linked."""

    node: str
    check_id: str = SERF_CHECK
    name: str = "Serf Health Status"
    status: Literal["passing", "critical"]
    notes: str = ""
    output: str
    service_id: str = ""
    service_name: str = ""
    service_tags: tuple[str, ...] = ()
    type: str = ""
    definition: dict[str, str] = field(default_factory=dict)
    create_index: Count = 1
    modify_index: Count

    @classmethod
    def of(cls, server: Server, *, index: int) -> Check:
        """Build the document."""
        return cls(
            node=server.name,
            status="passing" if server.connected else "critical",
            output="Agent alive and reachable" if server.connected else "Agent not live or unreachable",
            modify_index=index,
        )


class AuditEntry(Document, frozen=True):
    """A change or a refusal."""

    at: datetime
    token: Annotated[str, Meta(description="Description or accessor ID; empty if the server itself made the change.")]
    source: Annotated[str, Meta(description="Address of the caller.")]
    permission: Annotated[str, Meta(description="What a refused caller lacks.")]
    action: str
    allowed: bool
    summary: Annotated[str, Meta(description="What the caller did. Empty if it names something that you may not list.")]
    kind: Annotated[str, Meta(description="Revocation, HostLogin, JWTLogin or Other; empty below level 5.")] = ""
    auth_method: Annotated[str, Meta(description="Of a refused JWTLogin.")] = ""

    @classmethod
    def of(cls, event: RecentEvent, acl: ACLState) -> AuditEntry:
        """Build the document."""
        token = acl.tokens.get(event.accessor)
        return cls(
            at=instant(event.at),
            token="anonymous" if event.accessor == ANONYMOUS_ID else (token and token.description) or event.accessor,
            source=event.address,
            permission=event.needs,
            action=event.action,
            allowed=not event.needs,
            summary=event.summary or "",
            kind=event.kind or "",
            auth_method=event.auth_method or "",
        )


class AuditEntries(Document, frozen=True):
    """Recent changes and refusals, newest first."""

    server: Annotated[str, Meta(description="The leader, which recorded them since it started.")]
    entries: tuple[AuditEntry, ...]
