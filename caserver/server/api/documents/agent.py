"""JSON answers about one agent: its description of itself, and whether a client may connect to a service."""

from __future__ import annotations

import os
import platform
from collections.abc import Sequence
from typing import Any

from caserver.common.notes import Note
from caserver.server.api.documents.ca import Coded, Document
from caserver.server.api.documents.servers import (
    CONSUL_VERSION,
    META,
    Cluster,
    Member,
    Server,
    contact_text,
    node_id,
    revision,
)
from caserver.server.operations.cluster import ServersRead, ServerStatus
from caserver.server.raft.status import RaftStatus


class AuthorizeRequest(Document, frozen=True):
    """Client of a connection and the service that it wants to reach."""

    target: str = ""
    client_cert_uri: str = ""
    client_cert_serial: str = ""


class Authorization(Document, frozen=True):
    """Whether a client may connect to a service."""

    authorized: bool
    reason: str


class KeptSetting(Document, frozen=True):
    """Changed setting that keeps its old value."""

    setting: str
    remedy: str
    remedy_code: Coded

    @classmethod
    def of(cls, setting: str, remedy: Note) -> KeptSetting:
        """Build the document."""
        return cls(setting, remedy, Coded.of(remedy))


class Reloaded(Document, frozen=True):
    """Effect of a reload: the changed settings that are in force, and those that are not."""

    changed: tuple[str, ...] = ()
    kept: tuple[KeptSetting, ...] = ()


class AgentConfiguration(Document, frozen=True, kw_only=True):
    """Stable description of an agent."""

    datacenter: str
    node_name: str
    node_id: str
    revision: str
    server: bool = True
    version: str = CONSUL_VERSION


class AgentSelf(Document, frozen=True):
    """Description of the agent that answers."""

    config: AgentConfiguration
    debug_config: dict[str, Any]
    coord: None
    member: Member
    stats: dict[str, dict[str, str]]
    meta: dict[str, str]

    @classmethod
    def of(cls, settings: dict[str, Any], status: RaftStatus, found: ServersRead, cluster: Cluster) -> AgentSelf:
        """Build the document."""
        name = status.leadership.node
        return cls(
            config=AgentConfiguration(
                datacenter=cluster.datacenter,
                node_name=name,
                node_id=node_id(name, cluster.datacenter),
                revision=revision(),
            ),
            debug_config=settings,
            coord=None,  # as in an agent without network coordinates
            member=Member.of(Server(name, connected=True), cluster),
            stats=_stats(status, found.servers, cluster),
            meta=META,
        )


def _stats(status: RaftStatus, servers: Sequence[ServerStatus], cluster: Cluster) -> dict[str, dict[str, str]]:
    """Return what ``consul info`` prints."""
    leadership = status.leadership
    state = "Leader" if leadership.is_leader else "Follower" if leadership.leader is not None else "Candidate"
    configuration = " ".join(
        f"{{Suffrage:{'Voter' if each.voter else 'Nonvoter'} ID:{each.name} Address:{cluster.raft_address(each.name)}}}"
        for each in servers
    )
    return {
        "agent": dict.fromkeys(("check_monitors", "check_ttls", "checks", "services"), "0"),
        "build": {"prerelease": "", "revision": revision(), "version": CONSUL_VERSION},
        "consul": {
            "acl": "enabled" if cluster.acls else "disabled",
            "bootstrap": "true" if len(servers) == 1 else "false",
            "known_datacenters": "1",
            "leader": "true" if leadership.is_leader else "false",
            "leader_addr": cluster.raft_address(leadership.leader),
            "server": "true",
        },
        "raft": {
            "applied_index": str(status.applied_index),
            "commit_index": str(status.commit_index),
            "fsm_pending": str(status.queue),
            "last_contact": "0" if leadership.is_leader else contact_text(leadership.last_contact),
            "last_log_index": str(status.last_index),
            "last_log_term": str(status.last_term),
            "latest_configuration": f"[{configuration}]",
            "latest_configuration_index": str(leadership.list_index),
            "num_peers": str(len(leadership.peers)),
            "protocol_version": "3",
            "protocol_version_max": "3",
            "protocol_version_min": "0",
            "state": state,
            "term": str(leadership.term),
        },
        "runtime": {
            "arch": platform.machine(),
            "cpu_count": str(os.cpu_count() or 1),
            "os": platform.system().lower(),
            "version": f"python{platform.python_version()}",
        },
    }
