"""Tells the repetition of a blocked ``revoke`` from a further theft under the same name. Pure functions.

A script repeats its command until it succeeds. If the leader has finished meanwhile, each repetition would begin another
revocation, or delete the host that has replaced the stolen one. So a command that gives up says so, and the next request gets
the result. Nothing can rule out a further theft, so that result says that it has revoked nothing new.
"""

from __future__ import annotations

from caserver.server.authority.rotation.revocation_plan import repeated
from caserver.server.state.machine.revocation import course_of, era_of, is_unfinished, latest_deletions
from caserver.server.state.stored.model import CAState, Stolen
from caserver.server.state.stored.revocation_commands import ExpectRepetition

EXPECTED_FOR = 3600  # seconds after the command has given up
NOTHING_NEW = (
    "nothing new is revoked: the same command was blocked before, and the leader has finished that revocation. "
    "If the same name was stolen again, run the command once more"
)


def is_repetition(state: CAState, wanted: Stolen, now: int) -> bool:
    """Return whether a request comes for the result of a revocation that has finished since its caller gave up.

    After a deletion, a new secret, a restore or a further root, the same words may be meant to end further leaves.
    """
    revocation = state.revocation
    if not (revocation and (course := revocation.course) and abs(now - course.blocked_at) <= EXPECTED_FOR):
        return False
    return (
        not (is_unfinished(state) or wanted.bars_login)
        and repeated(state, wanted) == revocation.stolen[-1]
        and (revocation.deletions, course.began_in) == (latest_deletions(state), era_of(state))
        and state.roots_index < course.ended_index
    )


def expectation(state: CAState, request_id: str, now: int, *, is_blocked: bool) -> ExpectRepetition | None:
    """Return the command for a request that gives no orders; None if no repetition was or is expected."""
    course = course_of(state)
    is_expected = is_blocked and is_unfinished(state)
    return ExpectRepetition(request_id, now, is_expected) if course and (is_expected or course.blocked_at) else None
