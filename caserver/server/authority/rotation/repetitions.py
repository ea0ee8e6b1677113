"""Tells the repetition of a blocked ``revoke`` from a further theft under the same name. Pure functions.

A script repeats its command until it succeeds. If the leader has finished meanwhile, each repetition would begin another
revocation, or delete the host that has replaced the stolen one. So a command that gives up says so, and the next request gets
the result. Nothing can rule out a further theft, so that result says that it has revoked nothing new.
"""

from __future__ import annotations

from msgspec.structs import replace

from caserver.common.note_codes import NoteCode
from caserver.common.notes import Note
from caserver.server.authority.rotation.revocation_plan import REPEATED, repeated
from caserver.server.operations.ca import RevocationReport
from caserver.server.state.machine.revocation import era_of, is_unfinished, job_of, latest_deletions
from caserver.server.state.stored.model import CAState, Stolen
from caserver.server.state.stored.revocation_commands import ExpectRepetition

EXPECTED_FOR = 3600  # seconds after the end of the revocation
_NOTHING_NEW = Note(
    NoteCode.NOTHING_NEW_REVOKED,
    "nothing new is revoked: the same command was blocked before, and the leader has finished that revocation. "
    "If the same name was stolen again, run the command once more",
)


def is_repetition(state: CAState, wanted: Stolen, now: int) -> bool:
    """Return whether a request comes for the result of a revocation that has finished since its caller gave up.

    After a deletion, a new secret, a restore or a further root, the same words may be meant to end further leaves.
    """
    revocation = state.revocation
    if not (revocation and (job := revocation.job) and job.expects_repetition) or is_unfinished(state):
        return False
    stolen = revocation.stolen[-1]
    return (
        repeated(state, wanted) == stolen
        and _is_ambiguous(state, wanted)
        and abs(now - job.ended_at) <= EXPECTED_FOR
        and job.began_in == era_of(state)
        and all(root.create_index < job.ended_index for root in state.roots)
        and (stolen.kind == "host" or revocation.deletions == latest_deletions(state))  # it would hit the replacement
    )


def as_repetition(state: CAState, wanted: Stolen, report: RevocationReport) -> RevocationReport:
    """Tell a request that names a theft, but has begun nothing, that its result does not cover a further theft."""
    warnings = [REPEATED] if is_unfinished(state) else []
    if report.details and _is_ambiguous(state, wanted):
        warnings = warnings or [_NOTHING_NEW]
        report = replace(report, details=replace(report.details, is_repetition=True))
    return replace(report, warnings=(*warnings, *report.warnings))


def _is_ambiguous(state: CAState, wanted: Stolen) -> bool:
    """Return whether a revoked name can be stolen again. A deleted host or token cannot, unless a host has taken its name."""
    if wanted.kind == "host":
        return any(host.expires_at is None for host in state.acl.hosts_named(wanted.id))
    return wanted.kind != "token"


def expectation(state: CAState, request_id: str, now: int, *, is_blocked: bool) -> ExpectRepetition | None:
    """Return the command for a request that gives no orders; None if the expectation stays as it is."""
    job = job_of(state)
    is_expected = is_blocked and is_unfinished(state)
    return ExpectRepetition(request_id, now, is_expected) if job and job.expects_repetition != is_expected else None
