"""The replicated state of one certificate authority, as immutable values.

Instants are whole seconds since the epoch (UTC). Certificates are PEM. The ID of a root is Consul's: the SHA-1 of its
DER, in lower-case hex with colons. Private keys and tokens are always ``Sealed``.
"""

from __future__ import annotations

from typing import Literal, NewType

from immutables import Map
from msgspec import UNSET, UnsetType, field, structs

from caserver.server.state.stored.acl import ACLState
from caserver.server.state.stored.custody import Custody, Keeper
from caserver.server.state.stored.edits import Edits
from caserver.server.state.stored.federation import BundleSequence, Federation
from caserver.server.state.stored.holders import Dismissal, LastFailure, RevocationJob, StrandedLeaf
from caserver.server.state.stored.jwt_issuer import JWTIssuer
from caserver.server.state.stored.level_numbers import FIRST_LEVEL
from caserver.server.state.stored.login import Bar, Claim, Principal
from caserver.server.state.stored.name_bar import NameBar
from caserver.server.state.stored.sealed import Sealed
from caserver.server.state.stored.value import Value

Index = NewType("Index", int)
RootID = NewType("RootID", str)
BackendFacts = tuple[tuple[str, str], ...]  # where a provider finds its objects at its backend; sorted, never secret

HOUR = 3600  # seconds; the ledger groups leaves by the hour in which they expire
REQUEST_IDS_KEPT = 600  # seconds for which a request ID is remembered at least, by the leader's clock
REQUEST_IDS_MIN = 1000  # latest request IDs that are remembered even if a clock was set forward
TAKEN_OVER = Index(1)  # ``CARoot.create_index`` of the roots of Consul; here, the configuration has that index
BELOW_MAX = 50  # certificates in ``CARoot.below``; ``GivenRoot`` has them all
RESTORE_IDLE = 30  # seconds without another piece after which a restore is given up
_MLDSA = "mldsa"  # as a key type


class Effective(Value, frozen=True):
    """The normalized configuration. Durations are seconds."""

    leaf_ttl: int = 72 * HOUR
    intermediate_ttl: int = 8760 * HOUR
    root_ttl: int = 87600 * HOUR
    rotation_period: int = 2160 * HOUR
    csr_max_per_second: float = 50.0  # 0 = no limit
    csr_max_concurrent: int = 0  # 0 = no limit
    private_key_type: str = "ec"
    private_key_bits: int = 256
    auto_rotate: bool = False  # replace generated roots after each rotation_period
    leaf_domains: tuple[str, ...] = ()  # of the DNS names of leaves, sorted
    subject_domain: str | UnsetType = UNSET  # one of them, for the common name; level 3
    leaf_key_type: str | UnsetType = UNSET  # a parameter set of ML-DSA; it applies below an ML-DSA root; level 4

    @property
    def naming(self) -> tuple[tuple[str, ...], str]:
        """The settings that give names to all leaves."""
        return self.leaf_domains, self.subject_domain or ""

    @property
    def wants_mldsa(self) -> bool:
        """Whether the root of this configuration has an ML-DSA key."""
        return self.private_key_type == _MLDSA


class KeyName(Value, frozen=True):
    """A CA key in the device of a provider; level 3."""

    provider: str
    label: str
    made: bool = False  # by caserver, which therefore destroys it, unless the cluster has inherited it


class StoredConfiguration(Value, frozen=True):
    """A CA configuration as the caller wrote it, its secrets sealed apart, and its normalized values."""

    provider: str
    given: str  # the caller's Config as JSON, in the caller's order of keys; secrets are "<redacted>"
    secrets: tuple[tuple[str, Sealed], ...]  # (PascalCase key, sealed value), sorted by key
    effective: Effective
    root_cert: str | None = None  # PEM of the operator's own root, byte for byte
    force_without_cross_signing: bool = False
    key_name: KeyName | UnsetType = UNSET  # of its top key, if that is in a device; level 3


class Configuration(Value, frozen=True):
    """The configuration in force."""

    stored: StoredConfiguration
    create_index: Index
    modify_index: Index


class CARoot(Value, frozen=True):
    """One root of the trust bundle.

    The command that activates a root describes its certificate. ``apply`` sets all members from ``active`` on.
    """

    id: RootID
    name: str  # "Consul CA Root Cert" or "Vault CA Root Cert"
    pem: str  # byte for byte as generated or given
    serial: int
    not_before: int
    not_after: int
    key_type: str  # "ec" | "rsa" | "mldsa"
    key_bits: int
    signing_key_id: str  # subject key ID of the certificate that issues leaves, lower-case hex with colons
    provider: str
    intermediates: tuple[str, ...]  # PEM; the chain that is sent after a leaf, in this order
    sealed_key: Sealed | None  # the key that signs leaves, as PKCS#8 DER; None if the state lacks it
    backend: BackendFacts = ()  # empty unless the provider keeps the key of the root
    own: bool = False  # an operator gave its certificate or its key
    active: bool = False
    activated_at: int = 0  # latest activation
    rotated_out_at: int | None = None
    leaf_not_after_max: int = 0  # latest expiry of a leaf under this root; 0 = no leaf
    leaf_ttl_max: int = 0  # longest leaf lifetime that was configured while this root was active, seconds
    live_by_hour: Map[int, int] = Map()  # hour of expiry (epoch // 3600) -> leaves that have not expired
    create_index: Index = Index(0)
    modify_index: Index = Index(0)
    epoch: int = 0  # CA epoch of the issuing certificate; names at a backend contain it
    distrusted_at: int | None = None  # its key was compromised; this state does not hold it any more
    below: tuple[str, ...] | UnsetType = UNSET  # PEM; present and former chains below an external root, latest last
    dropped: tuple[str, ...] | UnsetType = UNSET  # PEM; former ``intermediates`` that ``DropLinks`` took; level 3
    key_name: KeyName | UnsetType = UNSET  # in place of ``sealed_key``; level 3

    @property
    def custody(self) -> Custody:
        """The keepers of its keys."""
        held = Keeper.STATE if self.sealed_key is not None else Keeper.DEVICE if self.key_name else Keeper.NOBODY
        if not self.backend:
            return Custody(held, held, self.own)
        return Custody(Keeper.PROVIDER, Keeper.PROVIDER if held is Keeper.NOBODY else held, self.own)

    @property
    def is_given(self) -> bool:
        """Whether it was not generated here, so that others may trust it, too."""
        return bool(self.below) or not self.custody.is_generated

    def with_below(self, *pems: str) -> CARoot:
        """Return this root with more certificates in ``below``."""
        below = (*(each for each in self.below or () if each not in pems), *dict.fromkeys(pems))
        return structs.replace(self, below=below[-BELOW_MAX:] or UNSET)

    @property
    def live_leaves(self) -> int:
        """Number of leaves under it that have not expired, exact to the hour."""
        return sum(self.live_by_hour.values())


class LeafBatch(Value, frozen=True, array_like=True, gc=False):  # gc: there may be 100,000, and they refer to no cycle
    """Leaves that are recorded together, before they are signed. A leaf is a service with its serial number."""

    root_id: RootID
    not_before: int
    not_after: int
    services: tuple[str, ...]  # service names of the SPIFFE IDs, decoded
    serials: tuple[int | None, ...]  # as many; None: the provider chooses it
    index: Index = Index(0)  # at which the batch was recorded
    backdated: int = 0  # seconds from not_before to the issuance; a small number, which needs no memory of its own

    @property
    def issued_at(self) -> int:
        """Instant at which the batch was recorded."""
        return self.not_before + self.backdated


class HeldBatch(LeafBatch, frozen=True, array_like=True, gc=False):
    """A batch that names who has asked for each leaf, so that the holders outlast all servers; level 4."""

    holders: tuple[str, ...] = ()  # see ``holders.identity.ledger_name``; empty for a pod; also ``CACHED_LEAF``


class LeafRecord(Value, frozen=True):
    """One recorded leaf, as ``state.machine.ledger.leaves`` returns it."""

    service: str
    serial: int | None
    batch: LeafBatch


class LedgerHour(Value, frozen=True):
    """Leaves that expire within one hour. Their batches are numbered in the order of issuance; the first is evicted first."""

    first: int  # lowest number that may still have a batch
    next: int  # number of the next batch
    batches: Map[int, LeafBatch]


class Ledger(Value, frozen=True):
    """Issued leaves."""

    hours: Map[int, LedgerHour] = Map()
    leaf_count: int = 0
    leaves_max: int = 100_000  # the oldest batches beyond it are evicted


class Change(Value, frozen=True):
    """A rotation or renewal in progress. If the leader dies, the next one completes it or gives it up."""

    request_id: str
    configuration: StoredConfiguration
    epoch: int  # CA epoch after the change; never used twice, so that names at a backend are unique
    begun_index: Index
    force: bool = False  # activate the root even if handshake proofs fail
    renew: bool = False  # keep the active root and replace only its issuing certificate
    returns_to: RootID = RootID("")  # a listed root to activate again
    distrusts: RootID = RootID("")  # the active root, if its key is compromised
    readmits: tuple[RootID, ...] | UnsetType = UNSET  # as in ``BeginReturn``; level 3


class PendingCleanup(Value, frozen=True):
    """A pending cleanup at a provider: after a rotation, a renewal, or a change that was given up."""

    configuration: StoredConfiguration  # of the former provider
    root_id: RootID  # the root that was replaced or renewed; empty after a change that was given up
    not_before: int  # instant before which nothing is removed
    epoch: int  # CA epoch of the objects to remove
    backend: BackendFacts = ()
    destroys: KeyName | UnsetType = UNSET  # a key in a device, in place of the objects of ``epoch``; level 3

    @property
    def id(self) -> str:
        """The ID that operators use: the epoch, then the beginning of the root's ID if there is one."""
        return "-".join(filter(None, (str(self.epoch), self.root_id.replace(":", "")[:8])))


class RequestRecord(Value, frozen=True):
    """The result of an applied request. A retry of the request gets this answer."""

    at: int
    index: Index
    result: str  # a past participle such as "activated" or "restored", or "aborted[ <kind>]: <reason>"


class Restoring(Value, frozen=True):
    """A restore in progress. Nothing of its state is in force before it is committed."""

    request_id: str
    at: int  # of the latest piece
    pieces: int
    digest: str  # hex; SHA-256 of the digest before the latest piece, followed by that piece
    key_ids: tuple[str, ...]  # keys that sealed the secrets in the snapshot
    tail: str  # the last line so far, incomplete
    state: CAState  # as far as it was read


class BarredRoot(Value, frozen=True):
    """A root that must not be trusted again."""

    id: RootID
    pem: str
    intermediates: tuple[str, ...]  # with them, other roots accept its leaves
    distrusted: bool  # False: it was only withdrawn
    generated: bool  # by the built-in provider
    below: tuple[str, ...] = ()  # as in ``CARoot``; their keys are barred with the root


class GivenRoot(Value, frozen=True):
    """The history of a root that was not generated here; ``state.machine.given_roots`` has the rules."""

    id: RootID
    pem: str
    below: tuple[str, ...]  # PEM; the certificates of every chain below it
    held: tuple[str, ...] = ()  # those whose keys the cluster or its provider held, if level 3 recorded that
    had_key: bool = False  # the cluster or its provider held the key of the root itself
    is_cut: bool = False  # level 2 may have forgotten some of ``below``
    # The certificates that were in ``below`` when a rotation last returned to this root after a withdrawal. The keys that
    # the cluster held for them stay barred, although the root is trusted again.
    spent: tuple[str, ...] = ()
    returns: int = 0  # number of rotations that have returned to this root after a withdrawal


class Removals(Value, frozen=True):
    """Objects that must not return; each member has a row in ``state.machine.removals.KINDS``."""

    roots: tuple[BarredRoot, ...] = ()  # that have left the trust bundle
    hosts: Map[str, int] = Map()  # ID of a deleted host -> instant of its creation
    hosts_since: int = 0  # deletions of hosts that were created earlier may be forgotten
    used_join_tokens: Map[str, int] = Map()  # like ``hosts``, for joined hosts that a restore removed
    initial_tokens: tuple[bytes, ...] | None = None  # secret hashes of ``initial_management``; None: not known yet
    intermediates: tuple[str, ...] = ()  # that a restore dropped; they still link two roots
    discarded_keys: tuple[bytes, ...] = ()  # ``PendingKey.public_key`` of CSRs
    host_keys: tuple[bytes, ...] | UnsetType = UNSET  # ``Host.credential`` of deleted hosts, latest last; level 3
    tokens: tuple[str, ...] | UnsetType = UNSET  # accessor IDs of deleted tokens of operators, latest last; level 3
    revoked_tokens: tuple[str, ...] | UnsetType = UNSET  # deleted tokens that no restore brings back; level 3
    leaf_keys: Map[int, int] | UnsetType = UNSET  # mark of a revoked key -> index of its leaf; level 3
    old_roots: tuple[RootID, ...] | UnsetType = UNSET  # withdrawn roots beyond the limit of ``roots``; level 3
    given_roots: tuple[GivenRoot, ...] | UnsetType = UNSET  # level 3
    destroyed_keys: tuple[str, ...] | UnsetType = UNSET  # labels in a device, latest last; level 3
    bars: Map[Principal, Bar] | UnsetType = UNSET  # machines and subjects whose JWTs are refused; level 4
    name_bars: Map[str, NameBar] | UnsetType = UNSET  # by the name in lower case; level 5


class Stolen(Value, frozen=True):
    """An identity that a revocation ends."""

    kind: Literal["host", "token", "service", "all"]  # "all": the keys of the roots themselves
    id: str = ""  # of the host or token, or the name of the service
    name: str = ""  # of the host
    login: Principal | UnsetType = UNSET  # who has got the token by a JWT; level 4, as is the next one
    bars_login: bool | UnsetType = UNSET

    def __str__(self) -> str:
        if self.kind == "all":
            return "all roots"
        return f"host {self.name} ({self.id})" if self.name else f"{self.kind} {self.id}"


class Revocation(Value, frozen=True):
    """The latest revocation. It is unfinished while one of its roots is in the trust bundle, or while it is open."""

    stolen: tuple[Stolen, ...]  # a further revocation joins an unfinished one
    root_ids: tuple[RootID, ...]  # to withdraw
    compromised: tuple[RootID, ...]  # those of them to distrust first
    valid_until: int  # last expiry of stolen leaves under roots that stay; 0: there are none
    deletions: tuple[bytes, str] = (b"", "")  # ``latest_deletions`` at the beginning; it covers all up to these
    is_open: bool | UnsetType = UNSET  # the holders have yet to confirm the withdrawal; level 4
    job: RevocationJob | UnsetType = field(default=UNSET, name="course")  # the leader takes its steps; level 5


class PendingKey(Value, frozen=True):
    """A key whose CSR waits for the signature of another CA."""

    sealed_key: Sealed  # PKCS#8 PEM; empty beside ``key_name``
    public_key: bytes  # SubjectPublicKeyInfo, DER
    csr: str  # PEM
    key_name: KeyName | UnsetType = UNSET  # level 3


class ServiceGrant(Value, frozen=True, array_like=True):
    """Names and lifetime for all holders of a service."""

    claims: tuple[Claim, ...] = ()
    ttl: int = 0  # seconds; 0: LeafCertTTL, which is also the upper limit


class FreedName(Value, frozen=True, array_like=True):
    """The end of a claim. Earlier leaves still have the name."""

    index: Index
    until: int  # last expiry of any earlier leaf


class Grants(Value, frozen=True):
    """The names, lifetimes and renewals of single services; ``state.views.leaf_contents`` applies them."""

    services: Map[str, ServiceGrant] = Map()
    renewals: Map[str, int] = Map()  # service -> index at which its holders were last told to take new keys
    freed: Map[tuple[str, str], FreedName] = Map()  # by name and service; a template has no service
    index: Index = Index(0)  # of the last change, also of the names of a host
    key_types: Map[str, str] | UnsetType = UNSET  # service -> its own LeafKeyType; level 4


class Inheritance(Value, frozen=True):
    """The keys that came with a backup of another cluster; ``state.machine.inheritance`` has the rules. Level 4."""

    index: Index  # of the restore
    epoch: int  # the objects at a backend up to this CA epoch
    keys: tuple[str, ...]  # labels in a device


class CAState(Value, frozen=True):
    """Everything that the servers replicate. Each member has a row of rules in ``state.machine.members``."""

    cluster_id: str | None = None  # lower-case UUID
    first_cluster_id: str | None = None  # servers know each other by it; a restore does not change it
    restored_index: Index = Index(0)  # of the latest restore; decisions from before it are void
    index: Index = Index(0)
    ca_epoch: int = 0  # raised by every change of the active root, its issuing certificate, or ``Effective.naming``
    sealed_hmac_key: Sealed | None = None
    configuration: Configuration | None = None
    roots: tuple[CARoot, ...] = ()  # sorted by ID, like Consul's list
    roots_index: Index = Index(0)  # last change of the roots, the configuration (as in Consul), or other bundles
    leaves_index: Index = Index(0)  # last change of the leaves in the ledger
    change: Change | None = None
    cleanups: tuple[PendingCleanup, ...] = ()
    ledger: Ledger = Ledger()
    requests: Map[str, RequestRecord] = Map()
    epoch_given: int = 0  # highest epoch of any change, also of one that was given up
    acl: ACLState = ACLState()
    restoring: Restoring | None = None
    denied: Map[str, int] = Map()  # service that gets no new leaf -> instant of the denial
    # Members of later levels are UNSET below their level, so they add no bytes there.
    raised_to: int | UnsetType = UNSET
    removals: Removals | UnsetType = UNSET
    pending_key: PendingKey | UnsetType = UNSET
    revocation: Revocation | UnsetType = UNSET
    chosen_domain: str | UnsetType = UNSET  # the trust domain, if an operator chose it; other CAs may have the same
    grants: Grants | UnsetType = UNSET
    federation: Federation | UnsetType = UNSET
    jwt: JWTIssuer | UnsetType = UNSET
    sequence: BundleSequence | UnsetType = UNSET
    inheritance: Inheritance | UnsetType = UNSET
    edits: Edits | UnsetType = UNSET
    trial: str | UnsetType = UNSET  # ID of the trial of ML-DSA chains that holders are asked to make
    dismissed: Map[str, Dismissal] | UnsetType = UNSET  # by process
    stranded: tuple[StrandedLeaf, ...] | UnsetType = UNSET
    failures: Map[str, LastFailure] | UnsetType = UNSET  # by process and service

    @property
    def level(self) -> int:
        """The cluster level; it never decreases."""
        return FIRST_LEVEL if self.raised_to is UNSET else self.raised_to

    @property
    def trust_domain(self) -> str | None:
        """The chosen one or ``<cluster id>.consul``; None before the CA is initialized."""
        return None if self.cluster_id is None else self.chosen_domain or f"{self.cluster_id}.consul"

    @property
    def next_index(self) -> Index:
        """The index of the next applied command."""
        return Index(self.index + 1)

    @property
    def configuration_index(self) -> Index:
        """ModifyIndex of the configuration; 0 if there is none."""
        return Index(0) if self.configuration is None else self.configuration.modify_index

    @property
    def active_root(self) -> CARoot | None:
        """The active root, or None before the CA is initialized."""
        for root in self.roots:
            if root.active:
                return root
        return None

    @property
    def has_mldsa_root(self) -> bool:
        """Whether the trust bundle has an ML-DSA root."""
        return any(root.key_type == _MLDSA for root in self.roots)

    @property
    def signs_with_mldsa(self) -> bool:
        """Whether the active root has an ML-DSA key."""
        return (root := self.active_root) is not None and root.key_type == _MLDSA

    @property
    def former_root(self) -> CARoot | None:
        """The root that was active before the present one; None if it is not trusted any more."""
        return max((root for root in self.roots if not root.active), key=lambda root: root.epoch, default=None)

    def root(self, root_id: str) -> CARoot | None:
        """Return the root with this ID."""
        for root in self.roots:
            if root.id == root_id:
                return root
        return None
