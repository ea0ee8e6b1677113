"""One row for each member of ``CAState``: what a restore, its plan, a theft, resealing and the audit trail do with it.

``restore_apply``, ``views.restore_report``, ``trust_apply``, ``sealing`` and ``audit.changes`` follow these rows. A row has no
defaults, and a member without a row stops the import. So nobody can add a member to the state and forget one of the five.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from enum import Enum, auto
from hashlib import sha256

from msgspec import Struct

from caserver.server.state.machine.federation_apply import restored_federation, restored_sequence
from caserver.server.state.machine.grants_apply import restored_grants
from caserver.server.state.machine.holders_apply import restored_dismissals, restored_failures
from caserver.server.state.machine.inheritance import restored_inheritance
from caserver.server.state.machine.jwt_apply import restored_issuer, without_jwt_keys
from caserver.server.state.machine.pending_key import without_pending_key
from caserver.server.state.machine.restore_inputs import RestoreInputs
from caserver.server.state.machine.restore_rules import (
    new_epoch,
    new_index,
    restored_acl,
    restored_cleanups,
    restored_configuration,
    restored_denials,
    restored_first_cluster_id,
    restored_pending_key,
    restored_removals,
    restored_roots,
)
from caserver.server.state.machine.revocation import restored_revocation
from caserver.server.state.machine.rows import require_rows
from caserver.server.state.machine.theft import Theft, with_distrusted_root, without_key_copies
from caserver.server.state.stored.jwt_issuer import key_purpose
from caserver.server.state.stored.level_numbers import (
    FEDERATION_LEVEL,
    INHERITANCE_LEVEL,
    PRESENCE_LEVEL,
    REMOVALS_LEVEL,
)
from caserver.server.state.stored.model import CAState, PendingKey
from caserver.server.state.stored.sealed import HMAC_KEY_PURPOSE, PENDING_KEY_PURPOSE, root_key_purpose, secret_purpose

RestoreRule = Callable[[RestoreInputs], object]  # returns the value of the member


class Source(Enum):
    """The state from which a restore takes a member unchanged."""

    SNAPSHOT = auto()
    CLUSTER = auto()
    WITH_ROOTS = auto()  # the state whose roots the result gets
    EMPTY = auto()  # neither: the member gets its value in an empty state


class FromLevel(Struct, frozen=True):
    """A rule that a cluster level has added. Below that level, a restore takes the member from the snapshot."""

    level: int
    rule: RestoreRule


class SealedName(Struct, frozen=True):
    """The names and the purposes of the sealed values at one path. Never change a name: ``Reseal`` stores it."""

    kind: str  # the first part of each name; no other path has it
    # Gets the structs and keys on the path, and returns the rest of the name; None if the value is no secret.
    rest: Callable[..., str | None] | None
    purpose: Callable[[str], str]  # gets the rest of the name

    def name(self, *owners: object) -> str | None:
        """Return the name of the value with these owners. Without ``rest`` there is one value, named like its kind."""
        if self.rest is None:
            return self.kind
        rest = self.rest(*owners)
        return None if rest is None else f"{self.kind}/{rest}"


class Plan(Enum):
    """How the plan of a restore shows a member."""

    LISTED = auto()  # it lists each object that differs; ``views.restore_items`` finds them
    NAMED = auto()  # a warning names a change, or the comparison of the settings does
    KEPT = auto()  # not at all, because the result has the present value
    BOOKKEEPING = auto()  # not at all, because no service depends on its return


class Audit(Enum):
    """Whether the audit trail shows the old and new values of a member. It never shows a secret."""

    SHOWN = auto()
    OMITTED = auto()  # the code that describes a change does not get the member


class Member(Struct, frozen=True, kw_only=True):
    """The rules for one member of the state."""

    restore: Source | RestoreRule | FromLevel
    plan: Plan
    # A thief who could read the key of a root could read all keys on the same disk. So a theft erases every key that
    # the cluster can replace by itself. A row that keeps a secret gives the reason.
    theft: Callable[[CAState, Theft], CAState]
    sealed: Mapping[str, SealedName]  # by the path within the member; ``sealing`` compares them with the declared types
    audit: Audit


def unchanged(state: CAState, _theft: Theft) -> CAState:
    """The rule for a member that a theft does not change."""
    return state


def _setting_purpose(rest: str) -> str:
    """Return the purpose of a secret of a configuration. Its name ends with the key of the setting."""
    return secret_purpose(rest.rpartition("/")[2])


def _csr_digest(pending: PendingKey) -> str | None:
    """Return the digest of the public key; None if the private key is in a device."""
    return sha256(pending.public_key).hexdigest() if pending.sealed_key else None


# A restore follows the rows from the top. A rule may use the results of earlier rows.
MEMBERS: Mapping[str, Member] = {
    # The identity of the CA. Only the initialization and a restore set it; the report of a restore names a change.
    "cluster_id": Member(restore=Source.SNAPSHOT, plan=Plan.NAMED, theft=unchanged, sealed={}, audit=Audit.OMITTED),
    "chosen_domain": Member(restore=Source.SNAPSHOT, plan=Plan.NAMED, theft=unchanged, sealed={}, audit=Audit.OMITTED),
    "first_cluster_id": Member(
        restore=restored_first_cluster_id, plan=Plan.KEPT, theft=unchanged, sealed={}, audit=Audit.OMITTED
    ),
    # The level belongs to the servers that run now.
    "raised_to": Member(restore=Source.CLUSTER, plan=Plan.KEPT, theft=unchanged, sealed={}, audit=Audit.SHOWN),
    # Counters, which no operator decides.
    "index": Member(restore=new_index, plan=Plan.BOOKKEEPING, theft=unchanged, sealed={}, audit=Audit.OMITTED),
    "restored_index": Member(restore=new_index, plan=Plan.BOOKKEEPING, theft=unchanged, sealed={}, audit=Audit.OMITTED),
    "roots_index": Member(restore=new_index, plan=Plan.BOOKKEEPING, theft=unchanged, sealed={}, audit=Audit.OMITTED),
    "leaves_index": Member(restore=new_index, plan=Plan.BOOKKEEPING, theft=unchanged, sealed={}, audit=Audit.OMITTED),
    "ca_epoch": Member(restore=new_epoch, plan=Plan.BOOKKEEPING, theft=unchanged, sealed={}, audit=Audit.OMITTED),
    "epoch_given": Member(restore=new_epoch, plan=Plan.BOOKKEEPING, theft=unchanged, sealed={}, audit=Audit.OMITTED),
    "sequence": Member(
        restore=FromLevel(FEDERATION_LEVEL, restored_sequence),
        plan=Plan.BOOKKEEPING,
        theft=unchanged,
        sealed={},
        audit=Audit.OMITTED,
    ),
    # A client may repeat a request from before the restore.
    "requests": Member(restore=Source.CLUSTER, plan=Plan.KEPT, theft=unchanged, sealed={}, audit=Audit.OMITTED),
    # The times of edits are evidence against a thief, who can choose the snapshot.
    "edits": Member(restore=Source.CLUSTER, plan=Plan.KEPT, theft=unchanged, sealed={}, audit=Audit.OMITTED),
    "restoring": Member(restore=Source.EMPTY, plan=Plan.BOOKKEEPING, theft=unchanged, sealed={}, audit=Audit.OMITTED),
    # Its chains end at a root of the replaced state. The audit trail has a line for its beginning and its end.
    "trial": Member(restore=Source.EMPTY, plan=Plan.BOOKKEEPING, theft=unchanged, sealed={}, audit=Audit.OMITTED),
    "roots": Member(
        restore=restored_roots,
        plan=Plan.LISTED,
        theft=with_distrusted_root,  # the other roots keep their keys; the operator distrusts each root separately
        sealed={"sealed_key": SealedName("root", lambda root: root.id, root_key_purpose)},
        audit=Audit.SHOWN,
    ),
    "configuration": Member(
        restore=restored_configuration,
        plan=Plan.NAMED,
        theft=unchanged,  # only the operator can replace its secrets
        sealed={
            "stored.secrets": SealedName(
                "configuration", lambda held, _stored, key: f"{held.modify_index}/{key}", _setting_purpose
            )
        },
        audit=Audit.SHOWN,
    ),
    "change": Member(
        restore=Source.EMPTY,  # a change in progress ends, in either state: nothing of it was visible
        plan=Plan.BOOKKEEPING,
        theft=unchanged,  # during a change, only that change can distrust a root, and it ends in the same command
        sealed={
            "configuration.secrets": SealedName(
                "change", lambda change, _stored, key: f"{change.request_id}/{key}", _setting_purpose
            )
        },
        audit=Audit.SHOWN,  # its key in a device
    ),
    "cleanups": Member(
        restore=restored_cleanups,
        plan=Plan.LISTED,
        theft=without_key_copies,
        sealed={
            "configuration.secrets": SealedName(
                "cleanup", lambda cleanup, _stored, key: f"{cleanup.root_id}/{cleanup.epoch}/{key}", _setting_purpose
            )
        },
        audit=Audit.OMITTED,  # the line of ``EndCleanup`` names the cleanup
    ),
    "pending_key": Member(
        restore=FromLevel(REMOVALS_LEVEL, restored_pending_key),
        plan=Plan.LISTED,
        theft=lambda state, _theft: without_pending_key(state),
        sealed={"sealed_key": SealedName("csr", _csr_digest, lambda _rest: PENDING_KEY_PURPOSE)},
        audit=Audit.SHOWN,
    ),
    # After all members that name keys. The line of the restore stands for it in the audit trail.
    "inheritance": Member(
        restore=FromLevel(INHERITANCE_LEVEL, restored_inheritance),
        plan=Plan.BOOKKEEPING,
        theft=unchanged,
        sealed={},
        audit=Audit.OMITTED,
    ),
    "jwt": Member(
        restore=FromLevel(REMOVALS_LEVEL, restored_issuer),
        plan=Plan.LISTED,
        theft=lambda state, _theft: without_jwt_keys(state),
        sealed={"keys.sealed": SealedName("jwt", lambda _issuer, key: key.public.id, key_purpose)},
        audit=Audit.SHOWN,
    ),
    "sealed_hmac_key": Member(
        restore=Source.SNAPSHOT,  # the hashes of the restored tokens need it
        plan=Plan.BOOKKEEPING,
        theft=unchanged,  # another key would end every token, also that of the operator
        sealed={"": SealedName("hmac", None, lambda _rest: HMAC_KEY_PURPOSE)},
        audit=Audit.OMITTED,  # all of it is secret
    ),
    # Each leaf has an audit line of its own, and so have each dismissal and each decision about a revocation.
    "ledger": Member(restore=Source.WITH_ROOTS, plan=Plan.BOOKKEEPING, theft=unchanged, sealed={}, audit=Audit.OMITTED),
    "stranded": Member(
        restore=Source.WITH_ROOTS, plan=Plan.BOOKKEEPING, theft=unchanged, sealed={}, audit=Audit.OMITTED
    ),
    "dismissed": Member(
        restore=FromLevel(PRESENCE_LEVEL, restored_dismissals),
        plan=Plan.KEPT,
        theft=unchanged,
        sealed={},
        audit=Audit.OMITTED,
    ),
    "failures": Member(
        restore=FromLevel(PRESENCE_LEVEL, restored_failures),
        plan=Plan.BOOKKEEPING,
        theft=unchanged,
        sealed={},
        audit=Audit.OMITTED,
    ),
    "revocation": Member(
        restore=restored_revocation,
        plan=Plan.LISTED,
        theft=unchanged,
        sealed={},
        audit=Audit.OMITTED,
    ),
    # The decisions of operators about callers, services and partners.
    "acl": Member(restore=restored_acl, plan=Plan.LISTED, theft=unchanged, sealed={}, audit=Audit.SHOWN),
    "denied": Member(restore=restored_denials, plan=Plan.LISTED, theft=unchanged, sealed={}, audit=Audit.SHOWN),
    "grants": Member(
        restore=FromLevel(REMOVALS_LEVEL, restored_grants),
        plan=Plan.LISTED,
        theft=unchanged,
        sealed={},
        audit=Audit.SHOWN,
    ),
    "federation": Member(
        restore=FromLevel(FEDERATION_LEVEL, restored_federation),
        plan=Plan.LISTED,
        theft=unchanged,
        sealed={},
        audit=Audit.SHOWN,
    ),
    # The audit trail shows each removal when it happens. ``removals.KINDS`` has a row for each part of this member.
    "removals": Member(restore=restored_removals, plan=Plan.NAMED, theft=unchanged, sealed={}, audit=Audit.OMITTED),
}
require_rows("MEMBERS", declared=CAState.__struct_fields__, rows=MEMBERS)
