"""Types of the documents in ``agent``. ``scripts/manual`` writes this file; do not edit it."""

from __future__ import annotations

from typing import TYPE_CHECKING, NotRequired, TypedDict

if TYPE_CHECKING:
    from caserver.common.answers import ca, servers


class AgentConfiguration(TypedDict):
    """Stable description of an agent."""

    Datacenter: str
    NodeName: str
    NodeID: str
    Revision: str
    Server: bool
    Version: str


class AgentSelf(TypedDict):
    """Description of the agent that answers."""

    Config: AgentConfiguration
    DebugConfig: dict[str, object]
    Coord: None
    Member: servers.Member
    Stats: dict[str, dict[str, str]]
    Meta: dict[str, str]


class Authorization(TypedDict):
    """Whether a client may connect to a service."""

    Authorized: bool
    Reason: str


class AuthorizeRequest(TypedDict):
    """Client of a connection and the service that it wants to reach."""

    Target: NotRequired[str | None]
    ClientCertURI: NotRequired[str | None]
    ClientCertSerial: NotRequired[str | None]


class KeptSetting(TypedDict):
    """Changed setting that keeps its old value."""

    Setting: str
    Remedy: str
    RemedyCode: ca.Coded


class Reloaded(TypedDict):
    """Effect of a reload: the changed settings that are in force, and those that are not."""

    Changed: list[str]
    Kept: list[KeptSetting]
