"""The IDs of applied requests. A retry with the same ID gets the first result and has no second effect."""

from __future__ import annotations

from heapq import nlargest
from operator import attrgetter

from immutables import Map

from caserver.server.state.stored.level_numbers import FIRST_LEVEL
from caserver.server.state.stored.model import REQUEST_IDS_KEPT, REQUEST_IDS_MIN, CAState, RequestRecord
from caserver.server.state.stored.results import Reason, Refused

_SCANNED = 8  # IDs that are searched for each command, on average, if there are very many


def refuse_duplicate(state: CAState, request_id: str) -> Refused | None:
    """Return the refusal of a request that was applied before or has no ID; None for a new request."""
    if not request_id:
        return Refused(Reason.INVALID, "the request has no id")
    record = state.requests.get(request_id)
    if record is None:
        return None
    return Refused(Reason.DUPLICATE_REQUEST, f"{record.result} at index {record.index}", record)


def with_request(state: CAState, request_id: str, record: RequestRecord) -> Map[str, RequestRecord]:
    """Return the known requests with one more. From time to time this removes old ones."""
    known = state.requests
    is_due = len(known) % REQUEST_IDS_MIN == 0  # not each time: finding them takes milliseconds if there are thousands
    if state.level > FIRST_LEVEL and len(known) > _SCANNED * REQUEST_IDS_MIN:
        is_due = record.index % ((1 << (len(known) // _SCANNED).bit_length()) - 1) == 0  # odd: commands may alternate
    return (recent(known, record.at) if is_due else known).set(request_id, record)


def recent(requests: Map[str, RequestRecord], now: int) -> Map[str, RequestRecord]:
    """Return the requests that must still be known at ``now``."""
    limit = now - REQUEST_IDS_KEPT
    old = [(request_id, record.index) for request_id, record in requests.items() if record.at < limit]
    if not old or (last := last_forgettable(requests)) is None:
        return requests
    left = requests.mutate()
    for request_id, index in old:
        if index <= last.index:
            del left[request_id]
    return left.finish()


def last_forgettable(requests: Map[str, RequestRecord]) -> RequestRecord | None:
    """Return the newest request before the latest ``REQUEST_IDS_MIN``; None if there are no more than those.

    A retry comes within a minute. Those latest IDs protect it even if a clock was set forward in between.
    """
    if len(requests) <= REQUEST_IDS_MIN:
        return None
    return nlargest(REQUEST_IDS_MIN + 1, requests.values(), key=attrgetter("index"))[-1]
