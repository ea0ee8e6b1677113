"""JSON bodies and answers about hosts and join tokens."""

from __future__ import annotations

from datetime import datetime
from typing import Annotated

from msgspec import UNSET, Meta, UnsetType

from caserver.pki.granted_names import is_address
from caserver.server.api.documents.ca import UUID, Codes, Count, Document, Duration, instant
from caserver.server.api.documents.grants import WithNames
from caserver.server.api.documents.holders import Straggler
from caserver.server.state.stored.login import Host, Principal
from caserver.server.state.views.contacts import machines


class JoinTokenRequest(WithNames, frozen=True):
    """Creates a join token."""

    services: tuple[str, ...] = ()
    description: str = ""
    ttl: Annotated[
        Duration | float, Meta(description="Time in which the host must join: 1m to 24h, by default 1h.")
    ] = 0
    host_name: Annotated[str | UnsetType, Meta(description="Name of the host: letters, digits, '.', '-' and '_'.")] = (
        UNSET
    )
    uses: Annotated[
        int | UnsetType, Meta(description="Hosts that may join, by default 1. More allow a TTL of 2160h.")
    ] = UNSET


class InvitationRequest(WithNames, frozen=True):
    """Declares a host. An absent member means none, also for a host that has joined."""

    services: tuple[str, ...] = ()
    description: str = ""
    ttl: Annotated[
        Duration | float, Meta(description="Time in which the host must join: 1m to 24h, by default 1h.")
    ] = 0


class HostChange(WithNames, frozen=True):
    """Changes a host or a join token; absent members stay."""

    services: tuple[str, ...] | None = None
    name: str | None = None
    description: str | None = None


class Machine(Document, frozen=True):
    """Machine that uses the key of a host."""

    address: Annotated[str, Meta(description="As the server saw it.")]
    label: Annotated[str, Meta(description="The host name that the machine claims.")]
    release: Annotated[str, Meta(description="Of its agent, as the machine claims.")]
    last_proof_time: datetime


class PrincipalAnswer(Document, frozen=True):
    """Machine or subject, as the JWTs of its platform name it."""

    issuer: str
    claim: str
    value: str

    @classmethod
    def of(cls, principal: Principal) -> PrincipalAnswer:
        """Build the document."""
        return cls(principal.issuer, principal.claim, principal.value)


class BarRequest(Document, frozen=True):
    """Bars a machine that is no host, a subject, or the name of a former host."""

    auth_method: str = ""
    value: Annotated[str, Meta(description="Of its MachineClaim; without one, of the claim sub.")] = ""
    host_name: Annotated[str, Meta(description="In place of the other members.")] = ""


class BarAnswer(Document, frozen=True, omit_defaults=True):
    """Machine or subject whose JWTs are refused, or the barred name of a host."""

    id: str
    name: Annotated[str, Meta(description="Of the host that the machine was; empty for the subject of a login.")]
    principal: PrincipalAnswer
    bar_time: datetime
    readmit_time: Annotated[datetime | None, Meta(description="The end of the bar; earlier JWTs stay refused.")] = None
    is_name: Annotated[bool, Meta(description="It refuses repeated invitations for this name, and no JWT.")] = False


class MachineStringAnswer(Document, frozen=True):
    """Machine string of an auth method, with the addresses and the CAs of the servers. It has no secret."""

    auth_method: str
    join: Annotated[str, Meta(description="The machine string.")]
    server_names: Annotated[tuple[str, ...], Meta(description="In the HTTPS certificates, if the servers issue them.")]
    warnings: tuple[str, ...]
    warning_codes: Codes


class HostAnswer(Document, frozen=True, kw_only=True, omit_defaults=True):
    """Host that gets tokens for its services."""

    id: UUID
    name: Annotated[str, Meta(description="Given by an operator.")] = ""
    join_token: Annotated[str, Meta(description="Shown once, when it is created.")] = ""
    join: Annotated[str, Meta(description="The same with the servers and their CAs, if they serve HTTPS.")] = ""
    server_names: Annotated[
        tuple[str, ...], Meta(description="With Join: the names in the HTTPS certificates, if the servers issue them.")
    ] = ()
    description: str
    services: tuple[str, ...]
    dns_names: Annotated[tuple[str, ...], Meta(description="For its leaves, each as SERVICE=NAME.")] = ()
    ip_addresses: Annotated[tuple[str, ...], Meta(description="For its leaves, each as SERVICE=ADDRESS.")] = ()
    joined: bool
    expiration_time: Annotated[datetime | None, Meta(description="Until then the host must join.")] = None
    create_time: datetime
    last_proof_time: Annotated[datetime | None, Meta(description="When the host last renewed its token.")] = None
    uses: Annotated[Count, Meta(description="Hosts that can still join, if the join token is for several.")] = 0
    joined_with: Annotated[str, Meta(description="ID of the join token for several hosts that this one has used.")] = ""
    principal: Annotated[PrincipalAnswer | None, Meta(description="Its machine, if it has joined with a JWT.")] = None
    kept_until: Annotated[datetime | None, Meta(description="It has shut down, and ends then unless it returns.")] = (
        None
    )
    machines: Annotated[tuple[Machine, ...], Meta(description="The latest first; several mean a copied key.")] = ()
    create_index: Count
    modify_index: Count
    warnings: Annotated[tuple[str, ...], Meta(description="After a write with Shared: the other owners.")] = ()
    warning_codes: Codes = ()
    last_contact: Annotated[datetime | None, Meta(description="In lists: its last login, leaf or report.")] = None
    presence: Annotated[str, Meta(description="In lists: connected, away, gone or unknown.")] = ""
    away_since: datetime | None = None
    without_reload: Annotated[
        tuple[str, ...], Meta(description="In lists: services whose programs nothing reloads.")
    ] = ()
    runs_once: Annotated[bool, Meta(description="In lists: it is away, because its agent runs with -once.")] = False
    is_overdue: Annotated[
        bool, Meta(description="In lists: the leaf of a run with -once is in the last tenth of its lifetime.")
    ] = False
    lacks_leaf: Annotated[
        bool, Meta(description="In lists: it is connected, but no leaf or report of it is known.")
    ] = False
    ephemeral: Annotated[bool, Meta(description="Its machine may vanish, and the host then ends with its leaves.")] = (
        False
    )
    problems: Annotated[tuple[Straggler, ...], Meta(description="In lists: its services that fail or are behind.")] = ()
    unverified: Annotated[
        tuple[str, ...], Meta(description="In lists: its services in whose programs nobody has seen the roots.")
    ] = ()
    confirmed: Annotated[
        tuple[str, ...], Meta(description="In lists: its services whose programs use the present roots and leaf.")
    ] = ()
    written: Annotated[tuple[str, ...], Meta(description="In lists: its services that have them only in files.")] = ()
    settled_at: Annotated[
        dict[str, datetime | None] | None,
        Meta(description="In lists: the time of the latest report on each service; null while its program is loading."),
    ] = None

    @classmethod
    def of(cls, host: Host, *, join_token: str = "", join: str = "") -> HostAnswer:
        """Build the document."""
        return cls(
            id=host.id,
            name=host.name or "",
            join_token=join_token,
            join=join,
            description=host.description,
            services=host.services,
            dns_names=tuple(f"{each.service}={each.name}" for each in host.claims or () if not is_address(each.name)),
            ip_addresses=tuple(f"{each.service}={each.name}" for each in host.claims or () if is_address(each.name)),
            joined=host.expires_at is None,
            expiration_time=None if host.expires_at is None else instant(host.expires_at),
            create_time=instant(host.created_at),
            last_proof_time=instant(host.proved_at) if host.proved_at else None,
            uses=host.uses or 0,
            joined_with=host.joined_with or "",
            principal=PrincipalAnswer.of(host.principal) if host.principal else None,
            kept_until=instant(host.kept_until) if host.kept_until else None,
            ephemeral=host.is_ephemeral,
            machines=tuple(
                Machine(each.address, each.label, each.release, instant(each.at)) for each in machines(host)
            ),
            create_index=host.create_index,
            modify_index=host.modify_index,
        )


class InvitationAnswer(Document, frozen=True):
    """Host that has joined, or that has a new join token."""

    changed: Annotated[bool, Meta(description="False if the host has joined, and had these settings.")]
    host: HostAnswer


class HostsStatus(Document, frozen=True):
    """Numbers of hosts, and the first of them: failing ones, those at risk, with a shared key, away, then by name."""

    time: Annotated[datetime, Meta(description="By the clock of this server.")]
    joined: Annotated[Count, Meta(description="Without the hosts that have shut down.")]
    join_tokens: Annotated[Count, Meta(description="Those with which a host can still join.")]
    shared: Annotated[Count, Meta(description="Hosts whose key was copied.")]
    silent: Annotated[Count, Meta(description="Hosts without a login for an hour.")]
    missing_since_restore: Annotated[Count, Meta(description="Hosts without a contact since the latest restore.")]
    doubt: Annotated[str, Meta(description="Why silent hosts may be running; empty if they could have logged in.")]
    failing: Annotated[Count, Meta(description="Hosts that report a failure.")]
    away: Annotated[Count, Meta(description="Hosts that are out of contact, without the vanished ones.")]
    vanished: Annotated[Count, Meta(description="Ephemeral machines that are out of contact.")]
    gone: Annotated[Count, Meta(description="Hosts that have shut down, or that an operator has dismissed.")]
    unknown: Annotated[Count, Meta(description="Hosts whose presence is unknown, as just after an election.")]
    run_once: Annotated[
        Count, Meta(description="Hosts between two runs with -once, unless they are overdue. No other count has them.")
    ]
    matched: Count
    hosts: tuple[HostAnswer, ...]
