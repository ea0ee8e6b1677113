"""Revocations in the state: their beginning, and what they keep away. Pure functions.

Only beginning, job and end are commands. The steps are a rotation and withdrawals, and the trust bundle tells how far they are.
"""

from __future__ import annotations

from immutables import Map
from msgspec import UNSET, UnsetType
from msgspec.structs import replace

from caserver.errors import InvalidCSR
from caserver.pki.key_marks import mark_of_key, mark_of_serial
from caserver.server.state.machine.acl_apply import apply_acl
from caserver.server.state.machine.bars import refuse_bar, with_bar
from caserver.server.state.machine.expiry import unexpired
from caserver.server.state.machine.join_groups import open_join_tokens
from caserver.server.state.machine.name_bars import with_revoked_names
from caserver.server.state.machine.removals import removals_of, with_removals
from caserver.server.state.machine.request_ids import refuse_duplicate, with_request
from caserver.server.state.machine.restore_inputs import RestoreInputs
from caserver.server.state.stored.acl import ACLState, with_hosts, with_tokens
from caserver.server.state.stored.commands import BeginRevocation, DeleteHost, DeleteToken, EndRevocation
from caserver.server.state.stored.holders import JobUpdate, RevocationJob
from caserver.server.state.stored.login import Bar
from caserver.server.state.stored.model import CARoot, CAState, Removals, RequestRecord, Revocation, RootID
from caserver.server.state.stored.results import Applied, Reason, Refused, Result
from caserver.server.state.stored.revocation_commands import BeginSteeredRevocation, ExpectRepetition, SteerRevocation
from caserver.server.state.stored.sealed import sealed_key_id

STOLEN_MAX = 100  # identities that an unfinished revocation names
BEGUN = "revoked"  # in the record of the request that has begun a revocation
_WITHDRAWN_MAX = 100  # roots that it keeps of earlier ones


def revoked_roots(state: CAState) -> list[CARoot]:
    """Return the roots that an unfinished revocation has yet to withdraw."""
    return [root for root in state.roots if root.id in state.revocation.root_ids] if state.revocation else []


def is_unfinished(state: CAState) -> bool:
    """Return whether a revocation has roots to withdraw, or awaits the confirmation of their withdrawal."""
    return bool(state.revocation and (state.revocation.is_open or revoked_roots(state)))


def latest_deletions(state: CAState) -> tuple[bytes, str]:
    """Return the credential of the last deleted host, and the accessor ID of the last deleted token."""
    removals = removals_of(state)
    return (removals.host_keys or (b"",))[-1], (removals.tokens or ("",))[-1]


def begin_revocation(state: CAState, command: BeginRevocation) -> tuple[CAState, Result]:
    """Stop new leaves for the thief, and store what is left to do."""
    if (refusal := refuse_duplicate(state, command.request_id)) is not None:
        return state, refusal
    if command.expect_index != state.roots_index:
        return state, Refused(Reason.STALE_INDEX, f"roots or configuration changed at {state.roots_index}")
    after, index = state, state.next_index
    if (deletion := _deletion(state.acl, command)) is not None:
        after, result = apply_acl(state, deletion)
        if isinstance(result, Refused):
            return state, result
    if command.stolen.bars_login and (login := command.stolen.login):
        if (refusal := refuse_bar(after, login)) is not None:
            return state, refusal
        after = with_bar(replace(after, acl=replace(after.acl, index=index)), login, Bar("", command.at))
    if command.stolen.kind == "host":
        after = _without_ways_back(after, command, index)
    return replace(
        with_removals(after, _remembered(after, command)),
        index=index,
        revocation=replace(_joined(state, command), deletions=latest_deletions(after)),
        requests=with_request(state, command.request_id, RequestRecord(command.at, index, BEGUN)),
    ), Applied(index)


def steer_revocation(state: CAState, command: SteerRevocation) -> tuple[CAState, Result]:
    """Change the job of the unfinished revocation."""
    if (refusal := refuse_duplicate(state, command.request_id)) is not None:
        return state, refusal
    if not (state.revocation and is_unfinished(state)):
        return state, Refused(Reason.INVALID, "no revocation is unfinished")
    index = state.next_index
    job = _steered(state, state.revocation.job or RevocationJob(), command.update)
    return replace(
        state,
        index=index,
        revocation=replace(state.revocation, job=job, is_open=True),
        requests=with_request(state, command.request_id, RequestRecord(command.at, index, "steered")),
    ), Applied(index)


def expect_repetition(state: CAState, command: ExpectRepetition) -> tuple[CAState, Result]:
    """Store whether the caller of the latest revocation may repeat its request."""
    if (refusal := refuse_duplicate(state, command.request_id)) is not None:
        return state, refusal
    if not (state.revocation and state.revocation.job):
        return state, Refused(Reason.INVALID, "the leader does not finish the latest revocation")
    job = replace(state.revocation.job, expects_repetition=command.is_expected)
    index = state.next_index
    return replace(
        state,
        index=index,
        revocation=replace(state.revocation, job=job),
        requests=with_request(state, command.request_id, RequestRecord(command.at, index, "noted")),
    ), Applied(index)


def era_of(state: CAState) -> tuple[int, str]:
    """Return a value that changes with each restore and each new cluster secret."""
    return state.restored_index, sealed_key_id(state.sealed_hmac_key) if state.sealed_hmac_key else ""


def job_of(state: CAState) -> RevocationJob | None:
    """Return the job of the latest revocation; None if its caller takes the steps."""
    return (state.revocation and state.revocation.job) or None


def is_held(state: CAState) -> bool:
    """Return whether an unfinished revocation is on hold."""
    job = job_of(state)
    return job is not None and job.is_held and is_unfinished(state)


def deliveries(state: CAState, job: RevocationJob | None) -> tuple[str, ...]:
    """Return the partners that have the present trust bundle as a file. Each change of the bundle needs a new file."""
    return job.delivered if job and job.delivered_roots == _bundle(state) else ()


def _bundle(state: CAState) -> tuple[str, ...]:
    return tuple(root.id for root in state.roots)


def _steered(state: CAState, job: RevocationJob, update: JobUpdate) -> RevocationJob:
    delivered = tuple(sorted({*deliveries(state, job), *update.delivered}))
    is_kept = update.is_held and not delivered  # a hold must not make a repeated ``-delivered`` look new
    return RevocationJob(
        is_held=update.is_held,
        settle=job.settle if update.settle is None else update.settle,
        skipped=job.skipped.update(dict.fromkeys(update.skip.ids, update.skip.at)),
        delivered=job.delivered if is_kept else delivered,
        delivered_roots=job.delivered_roots if is_kept else _bundle(state),
        began_in=job.began_in,
    )


def restored_revocation(restore: RestoreInputs) -> Revocation | UnsetType:
    """Return the revocation that belongs to the roots. An unfinished one is on hold, and loses its skips and deliveries.

    The restored state may lack holders, or bring back the access of the thief. So an operator must decide to go on.
    """
    revocation = restore.root_source.revocation
    if not (revocation and revocation.job and is_unfinished(restore.root_source)):
        return revocation
    return replace(revocation, job=RevocationJob(is_held=True, settle=revocation.job.settle))


def end_revocation(state: CAState, command: EndRevocation) -> tuple[CAState, Result]:
    """Close the latest revocation; refused while one of its roots is in the trust bundle."""
    if not state.revocation or revoked_roots(state):
        return state, Refused(Reason.INVALID, "no revocation has withdrawn all its roots")
    index = state.next_index
    job = state.revocation.job and replace(state.revocation.job, ended_index=index, ended_at=command.at)
    return replace(state, index=index, revocation=replace(state.revocation, is_open=False, job=job)), Applied(index)


def after_return(state: CAState, root_ids: tuple[RootID, ...]) -> CAState:
    """Take roots that return out of the latest revocation. Otherwise it would be unfinished again, and withdraw them."""
    if not (state.revocation and root_ids):
        return state
    left = tuple(each for each in state.revocation.root_ids if each not in root_ids)
    compromised = tuple(each for each in state.revocation.compromised if each in left)
    is_open = state.revocation.is_open and bool(left)
    return replace(state, revocation=replace(state.revocation, root_ids=left, compromised=compromised, is_open=is_open))


def _deletion(acl: ACLState, command: BeginRevocation) -> DeleteHost | DeleteToken | None:
    stolen = command.stolen
    if stolen.kind == "host" and acl.host(stolen.id) is not None:
        return DeleteHost(command.request_id, command.at, stolen.id)
    if stolen.kind == "token" and stolen.id in acl.tokens:
        return DeleteToken(command.request_id, command.at, stolen.id)
    return None


def _without_ways_back(state: CAState, command: BeginRevocation, index: int) -> CAState:
    """Bar the names of a stolen host, and end the join token of its group: the stolen machine may still have it."""
    if join_tokens := open_join_tokens(state.acl, [command.stolen.id]):
        state = replace(state, acl=with_hosts(state.acl, gone=join_tokens))
    barred = with_revoked_names(state, command.stolen.id, command.at)
    return state if barred is state else replace(barred, acl=replace(barred.acl, index=index))


def _remembered(state: CAState, command: BeginRevocation) -> Removals:
    """Return the memory that keeps the thief away, also after a restore.

    Every token that was deleted so far counts as revoked, because the thief may have created it. If a service was stolen,
    the keys of its valid leaves get no new leaf.
    """
    removals, stolen = removals_of(state), command.stolen
    deleted = [each for each in removals.tokens or () if each not in state.acl.tokens]
    tokens = (*(removals.revoked_tokens or ()), *deleted, *([stolen.id] if stolen.kind == "token" else []))
    removals = replace(removals, revoked_tokens=tuple(dict.fromkeys(tokens)))
    if stolen.kind != "service":
        return removals
    batches = sorted(
        (each for each in unexpired(state.ledger, command.at) if stolen.id in each.services),
        key=lambda each: each.index,
    )
    marks = {
        mark_of_serial(serial): batch.index
        for batch in batches
        for service, serial in zip(batch.services, batch.serials, strict=True)
        if service == stolen.id and serial is not None
    }
    return replace(removals, leaf_keys=(removals.leaf_keys or Map()).update(marks) or UNSET)


def _joined(state: CAState, command: BeginRevocation) -> Revocation:
    """Return the new revocation together with an unfinished one."""
    before = state.revocation if state.revocation and is_unfinished(state) else Revocation((), (), (), 0)
    compromised = (*before.compromised, *(command.root_ids if command.stolen.kind == "all" else ()))
    root_ids = tuple(root.id for root in state.roots if root.id in (*before.root_ids, *command.root_ids))
    # Holders may still trust the roots that an open revocation has withdrawn.
    withdrawn = tuple(each for each in before.root_ids if before.is_open and state.root(each) is None)[-_WITHDRAWN_MAX:]
    return Revocation(
        stolen=tuple(dict.fromkeys((*before.stolen, replace(command.stolen, bars_login=UNSET))))[-STOLEN_MAX:],
        root_ids=(*withdrawn, *root_ids),
        compromised=tuple(each for each in root_ids if each in compromised),
        valid_until=max([0, *(_last_leaf(state, each, command.at) for each in state.roots if each.id not in root_ids)]),
        is_open=bool(withdrawn or root_ids) if state.level >= EndRevocation.level else UNSET,
        job=_first_job(state, before, command),
    )


def _first_job(state: CAState, before: Revocation, command: BeginRevocation) -> RevocationJob | UnsetType:
    """A further revocation keeps the settle time and the hold of an unfinished one. It inherits no skip."""
    kept = RevocationJob(before.job.is_held, before.job.settle) if before.job else UNSET
    if not isinstance(command, BeginSteeredRevocation):
        return kept
    return _steered(state, replace(kept or RevocationJob(), began_in=era_of(state)), command.update)


def _last_leaf(state: CAState, root: CARoot, now: int) -> int:
    """Return when all present leaves under a root have expired; 0 if they have."""
    last = root.leaf_not_after_max
    if root.create_index <= state.restored_index:  # the state may lack some leaves
        last = max(last, min(root.not_after, (root.rotated_out_at or now) + root.leaf_ttl_max))
    return last if last > now else 0


def without_revoked_tokens(restored: ACLState, state: CAState) -> ACLState:
    """Return the ACLs of a snapshot without the tokens that the cluster has revoked."""
    gone = [restored.tokens[each] for each in removals_of(state).revoked_tokens or () if each in restored.tokens]
    return with_tokens(restored, gone=gone) if gone else restored


def key_refusal(state: CAState, public_key: bytes) -> InvalidCSR | None:
    """Return the refusal of a leaf for a revoked key (SubjectPublicKeyInfo, DER). A thief could use the leaf, which is public."""
    revoked = state.removals and state.removals.leaf_keys
    if revoked and mark_of_key(public_key) in revoked:
        return InvalidCSR(
            "the key of the CSR may be stolen: an operator has revoked its service; send a CSR for a new key"
        )
    return None
