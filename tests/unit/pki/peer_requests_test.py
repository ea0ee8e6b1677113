"""The verdict on a stolen leaf, from the HTTP statuses of a web server."""

import pytest

from caserver.pki.peer_requests import admits_by_status


@pytest.mark.parametrize(
    ("foreign", "stolen", "own", "admits"),
    [
        (400, [400], 200, False),
        (400, [400], 403, False),  # its access rules lack the service itself
        (302, [302], 200, False),  # an error page
        (400, [200], 200, True),
        (400, [400, 403], 403, True),
        (400, [200], 503, True),
        (400, [400], 400, None),  # the application refuses everybody
        (400, [400], None, None),
        (400, [503], 503, None),  # a limit of requests
        (503, [503], 200, None),
        (502, [502], 200, None),  # it admits everybody, and its upstream has just recovered
        (400, [502], 502, True),
        (400, [None], None, None),
        (400, [404], 200, None),
        (200, [200], 502, None),  # it verifies nobody at this path
    ],
)
def test_only_a_difference_counts(foreign, stolen, own, admits):
    assert admits_by_status(stolen, foreign=foreign, own=own) is admits
