"""When each object that gives access was last edited, for the review after a theft. Level 4."""

from __future__ import annotations

from immutables import Map

from caserver.server.state.stored.value import Value

EDITS_MAX = 4000  # objects


class Edits(Value, frozen=True):
    """The latest edits, by the leader's clock. An object without an entry has not changed after ``complete_after``."""

    complete_after: int  # earlier edits may be missing: the record had not begun, was full, or a restore has come
    # "KIND/ID" -> instant of its last creation, change or deletion; "created/KIND/ID" in lower case -> that of its creation
    latest: Map[str, int] = Map()
