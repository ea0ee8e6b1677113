"""The cost of remembering request IDs."""

from immutables import Map

from caserver.server.state.machine.request_ids import with_request
from caserver.server.state.stored.model import REQUEST_IDS_KEPT, REQUEST_IDS_MIN, CAState, Index, RequestRecord


def test_very_many_ids_are_searched_rarely():
    count, searches = 20 * REQUEST_IDS_MIN, 0
    known = Map({f"old {number}": RequestRecord(number, Index(number), "configured") for number in range(count)})
    for number in range(5000):  # each one makes another ID old
        record = RequestRecord(REQUEST_IDS_KEPT + 1 + number, Index(count + number), "configured")
        before, known = len(known), with_request(CAState(raised_to=2, requests=known), f"new {number}", record)
        searches += len(known) <= before
        assert searches <= 2

    assert searches


def test_the_first_level_forgets_ids_at_the_same_command_as_earlier_releases():
    count = 20 * REQUEST_IDS_MIN
    known = Map({f"old {number}": RequestRecord(0, Index(number), "configured") for number in range(count)})
    record = RequestRecord(REQUEST_IDS_KEPT + 1, Index(count), "configured")

    assert len(with_request(CAState(requests=known), "new", record)) == REQUEST_IDS_MIN + 1
