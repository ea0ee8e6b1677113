"""Tells the repetition of a blocked ``revoke`` from a further theft under the same name. Pure functions.

A script repeats its command until it succeeds. If the leader has finished meanwhile, each repetition would begin another
revocation, or delete the host that has replaced the stolen one. So a command that gives up says so, and the next request gets
the result. In doubt, a request begins a revocation.
"""

from __future__ import annotations

from caserver.common.text.times import format_time
from caserver.server.state.machine.revocation import REPEATED, course_of, is_unfinished, latest_deletions
from caserver.server.state.stored.model import CAState, RequestRecord
from caserver.server.state.stored.revocation_commands import ExpectRepetition

EXPECTED_FOR = 3600  # seconds after the end of the revocation
_NOTHING_NEW = (
    "nothing new is revoked: the same command was blocked before, and the leader finished that revocation at {}. "
    "If the same name was stolen again, run the command once more"
)


def expects_repetition(state: CAState, now: int) -> bool:
    """Return whether the blocked caller of a finished revocation may still come for its result."""
    course = course_of(state)
    if not (state.revocation and course and course.expects_repetition):
        return False
    return abs(now - course.ended_at) <= EXPECTED_FOR and state.revocation.deletions == latest_deletions(state)


def expectation(state: CAState, request_id: str, now: int, *, is_blocked: bool) -> ExpectRepetition | None:
    """Return the command for a request that gives no orders; None if the expectation stays as it is."""
    course = course_of(state)
    is_expected = is_blocked and is_unfinished(state)
    return (
        ExpectRepetition(request_id, now, is_expected) if course and course.expects_repetition != is_expected else None
    )


def repetition_warnings(state: CAState, record: RequestRecord | None) -> list[str]:
    """Warn a repetition that it has revoked nothing. ``record`` is that of an earlier attempt of the request."""
    course = course_of(state)
    if not (course and course.ended_at and (record.result == REPEATED if record else course.expects_repetition)):
        return []
    return [_NOTHING_NEW.format(format_time(course.ended_at))]
