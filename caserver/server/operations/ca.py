"""Requests for certificates and the CA configuration."""

from __future__ import annotations

from collections.abc import Iterable
from enum import StrEnum

import msgspec

from caserver.common.note_codes import NoteCode
from caserver.common.notes import Note
from caserver.common.problems import ExpiryKind
from caserver.common.text.fields import Secret
from caserver.errors import COMMANDS, CaserverError
from caserver.server.acl.permissions import OPERATOR_READ, OPERATOR_WRITE, SERVICE_WRITE, Caller
from caserver.server.ca_settings.comparison import SettingChange
from caserver.server.holders.findings import Finding
from caserver.server.holders.reported import RevocationStep
from caserver.server.operations.post_quantum import Consent, TrialResult
from caserver.server.operations.request import (
    CHANGE_TIMEOUT,
    PEER_TIMEOUT,
    READ_TIMEOUT,
    STEP_TIMEOUT,
    Answer,
    Failure,
    Request,
    Signs,
    Writes,
    operation,
)
from caserver.server.operations.revocation import Details, Orders
from caserver.server.state.stored.level_numbers import CODES_LEVEL, PRESENCE_LEVEL
from caserver.server.state.stored.model import Stolen

LEAVES_MAX = 128  # in one message between servers, and in one batch of the log
DROP_AFTER = 5.0  # seconds from the proposal of a leaf to its signature; later leaves are dropped


class IssuedLeaf(Answer, frozen=True):
    """A signed leaf with its chain; times are epoch seconds."""

    serial: int
    chain_pem: str  # the leaf, then every certificate that a trust bundle in use may need
    service: str
    service_uri: str
    not_before: int
    not_after: int
    root_id: str
    epoch: int  # CA epoch in which it was recorded
    index: int  # log index at which the serial number was committed
    revision: str | msgspec.UnsetType = msgspec.UNSET  # of its grant, unless that is empty; level 3


class LeavesSigned(Answer, frozen=True):
    """One result for each CSR or key, in order."""

    results: tuple[IssuedLeaf | Failure, ...]


class Terms(msgspec.Struct, frozen=True, omit_defaults=True, forbid_unknown_fields=True):
    """What a client asks for beside the CSR of its own key; level 3.

    A CSR without terms may be for the cache of a server, so it never gets the names of a host.
    """

    service: str = ""  # empty: the CSR names it
    ttl: int = 0  # seconds at most; 0: as granted
    holder: str | msgspec.UnsetType = msgspec.UNSET  # the client's name in the ledger; level 4


# The permission is checked again for the service of each CSR.
@operation(SERVICE_WRITE, DROP_AFTER, writes=Writes.LEDGER, signs=Signs.LEAVES)
class SignLeaves(Request[LeavesSigned], frozen=True):
    """Sign the CSRs (PEM) of one client; each can fail on its own."""

    csrs: tuple[str, ...]
    terms: Terms | msgspec.UnsetType = msgspec.UNSET

    @property
    def size(self) -> int:
        """Number of leaves."""
        return len(self.csrs)


class ServiceKey(msgspec.Struct, frozen=True, tag=True, forbid_unknown_fields=True):
    """A key that a server created for a service, on behalf of a client."""

    service: str
    public_key: bytes  # SubjectPublicKeyInfo, DER
    token: Secret | None  # of the client
    address: str  # of the client


class ClientCSR(msgspec.Struct, frozen=True, tag=True, forbid_unknown_fields=True):
    """The CSR (PEM) of a client."""

    csr: str
    token: Secret | None  # of the client
    address: str  # of the client
    terms: Terms | msgspec.UnsetType = msgspec.UNSET


@operation(None, DROP_AFTER, writes=Writes.LEDGER, signs=Signs.LEAVES)  # the handler checks each client
class SignForClients(Request[LeavesSigned], frozen=True):
    """Issue leaves for several clients of a server; each can fail on its own.

    Only servers send this, because a ``ServiceKey`` proves no possession.
    """

    wanted: tuple[ServiceKey | ClientCSR, ...]

    @property
    def size(self) -> int:
        """Number of leaves."""
        return len(self.wanted)

    def clients(self, server: Caller) -> list[Caller]:
        """Return the client of each leaf, as the leader sees it."""
        return [Caller(each.token, f"{server.source} {each.address}", server.request_id) for each in self.wanted]


class Effect(StrEnum):
    """Effect of a change on the CA."""

    NOTHING = "nothing"
    STORE = "store"  # keep the root and its intermediate
    RENEW = "renew"  # keep the root, replace the intermediate
    ROTATE = "rotate"  # activate another root


class RootChange(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The way from one root to the next."""

    from_root_id: str  # empty: there was none
    to_root_id: str  # empty: the root will be generated
    cross_signed: bool
    chain_certificates: int  # in a handshake, with the leaf
    chain_bytes: int  # about, for a leaf with a key of LeafKeyType
    leaves: int  # that are replaced
    reissue_seconds: int  # that this takes
    old_root_removed_at: int | None  # epoch seconds, at the earliest


class Plan(Answer, frozen=True):
    """Plan of a change; its result if ``index`` is not 0."""

    effect: Effect
    modify_index: int  # of the configuration: what the plan is based on, or what it became
    reason: str = ""  # why root or intermediate change
    faults: tuple[str, ...] = ()  # why the change is refused
    warnings: tuple[Note, ...] = ()
    steps: tuple[Note, ...] = ()
    effects: tuple[Note, ...] = ()  # of the changed settings
    changes: tuple[SettingChange, ...] = ()
    permissions: tuple[str, ...] = ()  # lines of the policy that the provider's token needs
    rotation: RootChange | None = None
    index: int = 0  # in the log, from which the change is in force
    trial: TrialResult | msgspec.UnsetType = msgspec.UNSET  # of a change to ML-DSA; level 4
    fault_code: str | msgspec.UnsetType = msgspec.UNSET  # of the error in ``faults``; travels from level 5 on

    @classmethod
    def refused(cls, error: CaserverError, modify_index: int = 0) -> Plan:
        """Return the plan of a change that would be refused with this error."""
        faults = tuple(error.detail.splitlines())
        commands = error.values.get(COMMANDS, "").splitlines()
        advice = Note(
            NoteCode.REFUSAL_ADVISES,
            f"the remedy for this refusal needs {', '.join(map('`{}`'.format, commands))}",
            commands=commands,
        )
        return cls(
            Effect.NOTHING,
            modify_index,
            "the change is refused",
            faults,
            (advice,) if commands else (),
            fault_code=error.code.value,
        )

    @property
    def rotated(self) -> bool:
        """Whether the active root changes."""
        return self.effect is Effect.ROTATE


class PlannedRequest(Request[Plan], frozen=True, kw_only=True):
    """Base of the changes that are planned first. To add one, extend ``authority.rotation.intent``, too."""

    cas: int | None = None  # ModifyIndex that the configuration must have
    force: bool = False  # activate the root even if handshake proofs fail
    dry_run: bool = False  # only plan


class _WithBody(PlannedRequest, frozen=True):
    """The members of level 1, as with ``_WithChain``."""

    body: Secret  # may hold a private key
    patch: bool = False


@operation(OPERATOR_WRITE, CHANGE_TIMEOUT, writes=Writes.ONCE)
class ChangeConfiguration(_WithBody, frozen=True, kw_only=True):
    """Replace the CA configuration, or with ``patch`` only the settings in the body.

    The body travels as the client's JSON text, because only the leader can read it: an omitted or redacted member means
    the value in force when the change begins.
    """

    consent: Consent | msgspec.UnsetType = msgspec.UNSET  # level 4


class _WithChain(PlannedRequest, frozen=True):
    """The members of level 2. Later ones must follow those of ``PlannedRequest``, so they are keywords of a subclass."""

    chain: str  # PEM, in any order
    without_cross_signing: bool = False


@operation(OPERATOR_WRITE, CHANGE_TIMEOUT, writes=Writes.ONCE, level=2)
class InstallChain(_WithChain, frozen=True, kw_only=True):
    """Sign leaves with the intermediate that another CA has made of the CSR."""

    allow_withdrawn_root: bool | msgspec.UnsetType = msgspec.UNSET  # level 3


class CSRMade(Answer, frozen=True):
    """The CSR (PEM) of the cluster; empty after it was discarded."""

    csr: str


@operation(OPERATOR_WRITE, CHANGE_TIMEOUT, writes=Writes.ONCE, level=2)
class MakeCSR(Request[CSRMade], frozen=True):
    """Return the CSR for an intermediate; create it with a new key if there is none."""

    discard: bool = False  # erase the key instead
    subject: str | msgspec.UnsetType = msgspec.UNSET  # as typed; it also replaces that of a waiting CSR; level 3


@operation(OPERATOR_WRITE, CHANGE_TIMEOUT, writes=Writes.ONCE)
class RotateRoot(PlannedRequest, frozen=True):
    """Replace the active root by a new one with the same settings."""

    without_cross_signing: bool = False


@operation(OPERATOR_WRITE, CHANGE_TIMEOUT, writes=Writes.ONCE)
class RenewIntermediate(PlannedRequest, frozen=True):
    """Replace the intermediate below the same root."""


@operation(OPERATOR_WRITE, CHANGE_TIMEOUT, writes=Writes.ONCE)
class UndoRotation(PlannedRequest, frozen=True, kw_only=True):
    """Activate the former root again."""

    consent: Consent | msgspec.UnsetType = msgspec.UNSET  # level 4


@operation(OPERATOR_WRITE, CHANGE_TIMEOUT, writes=Writes.ONCE)
class DistrustRoot(PlannedRequest, frozen=True):
    """Erase the compromised key of a root. If the root is active, a new one replaces it."""

    root_id: str = ""  # empty: the active root


@operation(OPERATOR_WRITE, CHANGE_TIMEOUT, writes=Writes.ONCE)
class WithdrawRoot(Request[Plan], frozen=True):
    """Remove a rotated-out root from the trust bundle, although leaves may need it."""

    root_id: str
    dry_run: bool = False  # only plan


@operation(OPERATOR_WRITE, CHANGE_TIMEOUT, writes=Writes.ONCE, level=3)
class ShortenChains(Request[Plan], frozen=True):
    """Take the certificates out of all chains that the withdrawal of a root makes useless. The root stays."""

    root_id: str
    dry_run: bool = False  # only plan


class Confirmations(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The evidence for the last step of a revocation; ``holders.evidence`` explains the members."""

    step: RevocationStep  # the last one that is done
    confirmed: int
    unchecked: int
    written: int
    unable: int
    moving: int
    due_seconds: int
    undelivered: tuple[str, ...]
    findings: tuple[Finding, ...]  # of the holders in ``RevocationReport.behind``


class RevocationReport(Answer, frozen=True):
    """How far the latest revocation is, or the plan of one."""

    stolen: tuple[Note, ...]
    root_ids: tuple[str, ...]  # that have yet to leave the trust bundle, or that of a holder; none: it is finished
    steps: tuple[Note, ...]  # that this request took; in a plan, all that are left
    warnings: tuple[Note, ...]
    valid_until: int | None  # epoch seconds; last expiry of stolen leaves under roots that stay
    may_withdraw: bool = True  # no holder is left that this request must wait for
    reissue_left: int = 0  # seconds until all running holders have asked for new leaves
    holders_behind: int = 0
    behind: tuple[tuple[str, str], ...] = ()  # service and holder of the first ones
    unknown: str = ""  # why further holders may be behind
    pod_seconds: int = 0  # until the pods that need these roots have new leaves without a restart
    pod_advice: tuple[Note, ...] = ()  # lines with that time, and the workloads to restart
    confirmations: Confirmations | msgspec.UnsetType = msgspec.UNSET  # while the servers take reports
    details: Details | msgspec.UnsetType = msgspec.UNSET  # while they record presence


@operation(OPERATOR_WRITE, CHANGE_TIMEOUT, writes=Writes.ONCE, level=3)
class Revoke(Request[RevocationReport], frozen=True):
    """Begin a revocation or continue the latest one, up to ``step``. It stops after the rotation while holders are behind."""

    stolen: Stolen | None  # a host may have its name as ``id``; None: only continue
    step: RevocationStep = RevocationStep.ROTATE
    force: bool = False  # after the reissue window, do not wait for holders
    leave_root: bool = False  # with all roots: also those that an operator or a provider gave
    dry_run: bool = False  # only plan
    delivered: tuple[str, ...] | msgspec.UnsetType = (
        msgspec.UNSET
    )  # partners with the present bundle; as ``confirmations``
    orders: Orders | msgspec.UnsetType = msgspec.UNSET  # level 5


@operation(OPERATOR_READ, READ_TIMEOUT, writes=Writes.NOTHING, level=PRESENCE_LEVEL)
class ReadRevocation(Request[RevocationReport], frozen=True):
    """Return how far the latest revocation is."""

    counts: bool = True  # False: take no census, and return the result of the leader's latest one


class DenialChanged(Answer, frozen=True):
    """The service is denied, or allowed, at ``index``; a plan has the index of the state that it describes."""

    index: int
    leaves: int  # of the service that are still valid
    last_expires_at: int | None  # epoch seconds; None if there is no leaf


@operation(OPERATOR_WRITE, STEP_TIMEOUT, writes=Writes.ONCE)
class ChangeDenial(Request[DenialChanged], frozen=True):
    """Deny a service new leaves, or allow them again."""

    service: str
    denied: bool
    dry_run: bool = False  # change nothing


class CleanupDetails(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Leftovers at a former provider that the leader still has to remove."""

    id: str
    provider: str
    address: str  # empty if the provider has none, as are namespace and path
    namespace: str
    path: str
    left: tuple[str, ...]  # descriptions; the leader does not check that the things still exist
    not_before: int  # epoch seconds of the first attempt
    reason: str  # why it is held back, or the error of this leader's latest attempt; empty if there is neither


class CleanupsRead(Answer, frozen=True):
    """All pending cleanups, oldest first."""

    cleanups: tuple[CleanupDetails, ...]


@operation(OPERATOR_READ, READ_TIMEOUT, writes=Writes.NOTHING)
class ReadCleanups(Request[CleanupsRead], frozen=True):
    """List the pending cleanups."""


class Expiry(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """Something that expires, and who does what before that. Times are epoch seconds."""

    subject: str
    action: str  # of caserver if ``automatic``, otherwise of a person
    act_at: int  # when caserver acts, or until when a person must act
    expires_at: int
    automatic: bool
    problem: str = ""  # why the automatic action fails now
    notice_from: int = 0  # no warning before: short-lived certificates are replaced late in their life
    kind: ExpiryKind | msgspec.UnsetType = msgspec.UNSET  # sent from level 5 on


class ForecastRead(Answer, frozen=True):
    """Everything that expires, as the server that answers knows it."""

    expiries: tuple[Expiry, ...]

    @classmethod
    def at_level(cls, level: int, expiries: Iterable[Expiry]) -> ForecastRead:
        """Return the answer as all servers of a cluster at this level can read it."""
        if level >= CODES_LEVEL:
            return cls(tuple(expiries))
        return cls(tuple(msgspec.structs.replace(expiry, kind=msgspec.UNSET) for expiry in expiries))


@operation(OPERATOR_READ, READ_TIMEOUT, writes=Writes.NOTHING)
class ReadForecast(Request[ForecastRead], frozen=True):
    """Read the forecast for the CA; ``consistent`` as in ``ReadIndex``."""

    consistent: bool = False


@operation(None, PEER_TIMEOUT, writes=Writes.NOTHING, anywhere=True)
class ReadCertificates(Request[ForecastRead], frozen=True):
    """Read when the certificate of a server's HTTPS listeners expires."""


class Removed(Answer, frozen=True):
    """The token, policy or cleanup does not exist at ``index``."""

    index: int


@operation(OPERATOR_WRITE, CHANGE_TIMEOUT, writes=Writes.ONCE)
class AbandonCleanup(Request[Removed], frozen=True):
    """Abandon a pending cleanup; its leftovers stay at the provider."""

    cleanup_id: str
