"""The commands of the replicated log.

Step 6 of a leaf: record the leaves.

A command carries everything that ``apply`` needs: times in whole seconds since the epoch, IDs, serial numbers and sealed
keys. ``expect_index`` and ``expect_epoch`` are what the leader's decision was based on. If they are stale, the command
is refused.
"""

from __future__ import annotations

from typing import ClassVar

from caserver.server.state.stored.acl import ACLMode, Policy, Token
from caserver.server.state.stored.command import BaseCommand
from caserver.server.state.stored.federation import Bundle, Partner, Remote
from caserver.server.state.stored.jwt_issuer import JWTSettings, SigningKey
from caserver.server.state.stored.level_numbers import (
    FEDERATION_LEVEL,
    JWT_LEVEL,
    MLDSA_LEVEL,
)
from caserver.server.state.stored.login import AuthMethod, BindingRule, Host
from caserver.server.state.stored.machine_commands import AddBar, DismissHost, MarkDeparture, Readmit
from caserver.server.state.stored.model import (
    BackendFacts,
    CARoot,
    Index,
    LeafBatch,
    PendingKey,
    RootID,
    ServiceGrant,
    StoredConfiguration,
)
from caserver.server.state.stored.name_bar import SetNameBar
from caserver.server.state.stored.revocation_commands import BeginRevocation as BeginRevocation  # noqa: PLC0414
from caserver.server.state.stored.revocation_commands import EndRevocation as EndRevocation  # noqa: PLC0414
from caserver.server.state.stored.revocation_commands import HolderCommand, RevocationCommand
from caserver.server.state.stored.sealed import Sealed


class RaiseLevel(BaseCommand, frozen=True):
    """Raise the cluster level. Only a server that knows the new level can read this command."""

    at: int
    to: int


class Initialize(BaseCommand, frozen=True):
    """Set the cluster ID and the first configuration; refused if there are any."""

    at: int
    cluster_id: str
    configuration: StoredConfiguration
    sealed_hmac_key: Sealed


class InitializeWithDomain(Initialize, frozen=True):
    """Also set a trust domain that an operator chose."""

    level: ClassVar[int] = 3

    trust_domain: str


class BeginChange(BaseCommand, frozen=True):
    """Announce a rotation or renewal before its first side effect at a provider."""

    request_id: str
    at: int
    expect_index: Index  # ModifyIndex of the configuration
    expect_epoch: int
    configuration: StoredConfiguration
    force: bool = False  # activate the root even if handshake proofs fail
    renew: bool = False  # keep the active root and replace only its issuing certificate
    returns_to: RootID = RootID("")  # a listed root to activate again
    distrusts: RootID = RootID("")  # the active root, if its key is compromised


class BeginReturn(BeginChange, frozen=True, kw_only=True):
    """Announce the rotation to a withdrawn external root. Its activation ends the bar."""

    level: ClassVar[int] = 3

    readmits: tuple[RootID, ...]  # the certificates with the key of that root


class ActivateRoot(BaseCommand, frozen=True):
    """Complete a rotation in one step: activate the new root with its configuration, rotate the old root out.

    The configuration is that of the ``BeginChange`` with the same request ID. A root that is already listed (rotation
    back to it) becomes active again and keeps its create index.
    """

    request_id: str
    at: int
    expect_epoch: int
    root: CARoot  # its certificate and backend; apply sets the rest
    cleanup_not_before: int | None  # instant from which the former provider is cleaned up; None: no cleanup


class SetConfiguration(BaseCommand, frozen=True):
    """Store a configuration that keeps the active root."""

    request_id: str
    at: int
    expect_index: Index  # ModifyIndex of the configuration
    expect_epoch: int
    configuration: StoredConfiguration


class SetIntermediate(BaseCommand, frozen=True):
    """Complete a renewal: replace the active root's chain and issuing certificate, and clean up the former ones.

    The configuration is that of the ``BeginChange`` with the same request ID.
    """

    request_id: str
    at: int
    expect_epoch: int
    root_id: RootID
    intermediates: tuple[str, ...]
    signing_key_id: str
    cleanup_not_before: int  # instant from which the former issuing certificate is cleaned up
    backend: BackendFacts = ()


class SetOwnIntermediate(SetIntermediate, frozen=True, kw_only=True):
    """Complete a renewal with certificates that an operator gave."""

    level: ClassVar[int] = 2

    chain: tuple[str, ...]  # the given part of ``intermediates``
    sealed_key: Sealed | None  # replaces the key that signs leaves; None if the provider signs them


class SetPendingKey(BaseCommand, frozen=True):
    """Store the key of a CSR unless there is one; None discards it."""

    level: ClassVar[int] = 2

    request_id: str
    at: int
    key: PendingKey | None


class SetCSR(BaseCommand, frozen=True):
    """Replace the CSR of the key that waits."""

    level: ClassVar[int] = 3

    request_id: str
    at: int
    public_key: bytes  # ``PendingKey.public_key``
    csr: str


class AbortChange(BaseCommand, frozen=True):
    """Give up the change in progress."""

    request_id: str
    at: int
    reason: str  # for the caller
    kind: str = ""  # class name in ``errors``; empty: another error
    cleanup_not_before: int | None = None  # instant from which its leftovers are cleaned up; None: it left nothing


class EndCleanup(BaseCommand, frozen=True):
    """Remove the pending cleanup of ``root_id`` and ``epoch``: it is done or, with a ``request_id``, abandoned."""

    at: int
    root_id: RootID
    epoch: int
    request_id: str = ""


class PruneRoots(BaseCommand, frozen=True):
    """Remove rotated-out roots. Refused if one of them is still needed, unless an operator withdraws them (``request_id``)."""

    at: int
    expect_epoch: int
    root_ids: tuple[RootID, ...]
    request_id: str = ""


class DistrustRoot(BaseCommand, frozen=True):
    """Erase the key of a rotated-out root, and never activate it again."""

    request_id: str
    at: int
    root_id: RootID


class DropLinks(BaseCommand, frozen=True):
    """Take certificates out of the intermediates of roots. The roots remember them, because they stay valid."""

    level: ClassVar[int] = 3

    request_id: str
    at: int
    expect_index: Index  # of the roots
    links: tuple[tuple[RootID, str], ...]  # a root, and one of its intermediates: PEM, or its ``link_name``


class IssueLeaves(BaseCommand, frozen=True):
    """Record a batch of leaves under the active root. No leaf is signed before this is committed."""

    at: int
    ca_epoch: int
    batch: LeafBatch  # apply sets its index


class IssueHeldLeaves(IssueLeaves, frozen=True):
    """Also record who has asked for the leaves."""

    level: ClassVar[int] = 4

    holders: tuple[str, ...]  # as in ``HeldBatch``


class RecordSerials(BaseCommand, frozen=True):
    """Add serial numbers that a provider chose.

    The place of a leaf is its hour of expiry, the number of its batch, and its number in the batch.
    """

    at: int
    serials: tuple[tuple[tuple[int, int, int], int], ...]  # (place, serial number)
    restored_index: Index  # of the state in which the leaves were recorded; places are used again after a restore


class SetDenied(BaseCommand, frozen=True):
    """Deny a service new leaves, or allow them again."""

    request_id: str
    at: int
    service: str
    denied: bool


class SetServiceGrant(BaseCommand, frozen=True):
    """Replace the grant of a service, if it is still ``former``. An empty one is not stored."""

    level: ClassVar[int] = 3

    request_id: str
    at: int
    service: str
    former: ServiceGrant
    grant: ServiceGrant


class SetKeyGrant(SetServiceGrant, frozen=True):
    """Replace the grant of a service together with its own type of leaf keys."""

    level: ClassVar[int] = MLDSA_LEVEL

    key_type: str  # empty: LeafKeyType


class SetTrial(BaseCommand, frozen=True):
    """Ask all holders to try ML-DSA chains, or end that trial."""

    level: ClassVar[int] = MLDSA_LEVEL

    at: int
    trial_id: str
    is_open: bool


class RenewService(BaseCommand, frozen=True):
    """Tell the holders of a service to take new keys."""

    level: ClassVar[int] = 3

    request_id: str
    at: int
    service: str


class ExpireLeaves(BaseCommand, frozen=True):
    """Remove leaves and tokens that expired before ``at``, and old request IDs."""

    at: int


class Reseal(BaseCommand, frozen=True):
    """Replace sealed values by the same secrets, sealed with the current key."""

    at: int
    expect_index: Index  # the state's ``roots_index``
    values: tuple[tuple[str, Sealed], ...]  # names as in ``state.machine.members``


class RestoreChunk(BaseCommand, frozen=True):
    """Add the next piece of an encoded state. Number 0 begins a restore."""

    request_id: str
    at: int
    number: int
    piece: str  # one character for each byte (Latin-1)
    key_ids: tuple[str, ...]  # keys that sealed the secrets in the state, hex

    def __repr__(self) -> str:  # without the piece, which holds secrets
        return f"RestoreChunk({self.request_id!r}, at={self.at}, number={self.number})"


class RestoreCommit(BaseCommand, frozen=True):
    """Replace the present state by the restored one; refused unless its pieces are complete."""

    request_id: str
    at: int
    pieces: int
    digest: str  # as in ``Restoring``


class RestoreAbort(BaseCommand, frozen=True):
    """Give up a restore."""

    request_id: str
    at: int


RestoreCommand = RestoreChunk | RestoreCommit | RestoreAbort


# Partners and JWT-SVIDs -----------------------------------------------------------------------------------------------
# ``expect_added_at`` is ``Partner.added_at`` of the present partner, 0 for a new one.


class _PartnerCommand(BaseCommand, frozen=True):
    level: ClassVar[int] = FEDERATION_LEVEL

    request_id: str
    at: int
    expect_added_at: int


class AddPartner(_PartnerCommand, frozen=True):
    """Add or replace a partner."""

    partner: Partner  # apply sets ``added_at``
    keeps_services: bool = False  # those of the replaced partner, which may have changed during the first fetch

    @property
    def trust_domain(self) -> str:
        """The trust domain of the partner."""
        return self.partner.trust_domain


class SetPartnerServices(_PartnerCommand, frozen=True):
    """Replace the services that get the bundle of a partner."""

    trust_domain: str
    services: tuple[str, ...]


class RemovePartner(_PartnerCommand, frozen=True):
    """Remove a partner, and remember that."""

    trust_domain: str


class RefreshPartner(BaseCommand, frozen=True):
    """Store the result of a fetch."""

    level: ClassVar[int] = FEDERATION_LEVEL

    at: int
    trust_domain: str
    expect_added_at: int
    bundle: Bundle
    remote: Remote | None


class RaiseSequence(BaseCommand, frozen=True):
    """Raise the sequence number of this cluster's bundle to the time."""

    level: ClassVar[int] = FEDERATION_LEVEL

    at: int


class SetJWTSettings(BaseCommand, frozen=True):
    """Replace the settings of JWT-SVIDs, if they are still ``former``. None turns them off."""

    level: ClassVar[int] = JWT_LEVEL

    request_id: str
    at: int
    former: JWTSettings | None
    settings: JWTSettings | None


class AddJWTKeys(BaseCommand, frozen=True):
    """Publish the first two keys, or another successor. With ``rotates``, the former successor begins to sign."""

    level: ClassVar[int] = JWT_LEVEL

    request_id: str
    at: int
    expect_index: int  # of the issuer
    keys: tuple[SigningKey, ...]
    rotates: bool


PartnerCommand = AddPartner | SetPartnerServices | RemovePartner


# Tokens and policies --------------------------------------------------------------------------------------------------
# ``expect`` is the ModifyIndex of the token or policy that is replaced, 0 for a new one. ``apply`` sets the indexes.


class ACLInitialize(BaseCommand, frozen=True):
    """Create the anonymous token, the management policy, and the initial management token of the settings file."""

    at: int
    mode: ACLMode | None  # stored if there is none
    management: Policy  # replaces the rules of the present one if they differ
    initial: Token | None  # ignored if a token with its secret exists; the first one counts as a bootstrap


class ACLBootstrap(BaseCommand, frozen=True):
    """Create a management token."""

    request_id: str
    at: int
    token: Token
    reset_index: int  # index of the bootstrap whose token was lost; 0 for the first one


class SetACLMode(BaseCommand, frozen=True):
    """Replace the mode of access control."""

    request_id: str
    at: int
    mode: ACLMode


class SetToken(BaseCommand, frozen=True):
    """Create or replace a token."""

    request_id: str
    at: int
    token: Token
    expect: int


class DeleteToken(BaseCommand, frozen=True):
    """Delete a token."""

    request_id: str
    at: int
    accessor_id: str


class SetPolicy(BaseCommand, frozen=True):
    """Create or replace a policy."""

    request_id: str
    at: int
    policy: Policy
    expect: int


class DeletePolicy(BaseCommand, frozen=True):
    """Delete a policy and unlink it from all tokens."""

    request_id: str
    at: int
    policy_id: str


class SetAuthMethod(BaseCommand, frozen=True):
    """Create or replace an auth method."""

    request_id: str
    at: int
    method: AuthMethod
    expect: int


class DeleteAuthMethod(BaseCommand, frozen=True):
    """Delete an auth method with its binding rules and all tokens that it issued."""

    request_id: str
    at: int
    name: str


class SetBindingRule(BaseCommand, frozen=True):
    """Create or replace a binding rule."""

    request_id: str
    at: int
    rule: BindingRule
    expect: int


class DeleteBindingRule(BaseCommand, frozen=True):
    """Delete a binding rule; tokens that it gave stay."""

    request_id: str
    at: int
    rule_id: str


class SetHost(BaseCommand, frozen=True):
    """Create or replace a host, and the token that it gets for its proof."""

    request_id: str
    at: int
    host: Host
    former: bytes  # credential of the host that is replaced; empty for a new one
    expect: int
    token: Token | None = None


class EnsureHost(SetHost, frozen=True):
    """Like ``SetHost``, but refused if the name of the host is barred, or belongs to another host."""

    level: ClassVar[int] = 5


class DeleteHost(BaseCommand, frozen=True):
    """Delete a host with all its tokens. If it has joined with a JWT, bar its machine."""

    request_id: str
    at: int
    host_id: str


TrustCommand = SetDenied | DistrustRoot | DropLinks | SetPendingKey | SetCSR
HostCommand = SetHost | EnsureHost | DeleteHost | DismissHost | MarkDeparture
BarCommand = AddBar | Readmit
LoginCommand = SetAuthMethod | DeleteAuthMethod | SetBindingRule | DeleteBindingRule | HostCommand
ACLCommand = (
    ACLInitialize
    | ACLBootstrap
    | SetACLMode
    | SetToken
    | DeleteToken
    | SetPolicy
    | DeletePolicy
    | LoginCommand
    | BarCommand
    | SetNameBar
)

Command = (
    Initialize
    | InitializeWithDomain
    | RaiseLevel
    | BeginChange
    | BeginReturn
    | ActivateRoot
    | SetConfiguration
    | SetIntermediate
    | SetOwnIntermediate
    | AbortChange
    | EndCleanup
    | PruneRoots
    | RevocationCommand
    | HolderCommand
    | IssueLeaves
    | IssueHeldLeaves
    | RecordSerials
    | SetServiceGrant
    | SetKeyGrant
    | RenewService
    | SetTrial
    | ExpireLeaves
    | Reseal
    | RefreshPartner
    | RaiseSequence
    | SetJWTSettings
    | AddJWTKeys
    | PartnerCommand
    | ACLCommand
    | TrustCommand
    | RestoreCommand
)
