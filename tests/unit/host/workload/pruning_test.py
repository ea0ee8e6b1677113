"""Which changes of a partner's roots restart a program."""

import time

import pytest

from caserver.client.leaf import TrustBundle
from caserver.host.workload.pruning import needs_restart
from tests.testkit.doubles.partners import Domain

OLD, NEW = Domain("eu.example").root, Domain("eu.example", "ec-256").root  # both last for 9 days


@pytest.mark.parametrize(
    ("before", "after", "days", "expected"),
    [
        ((OLD, NEW), (NEW,), 10, False),
        ((OLD, NEW), (NEW,), 8, True),
        ((OLD,), (OLD, NEW), 10, True),
        ((OLD,), (), 10, True),
        ((OLD,), (OLD,), 0, False),
    ],
    ids=["pruned", "withdrawn", "added", "the last one", "same"],
)
def test_only_the_removal_of_an_expired_root_needs_no_restart(before, after, days, expected):
    bundles = ((TrustBundle("eu.example", each),) for each in (before, after))

    assert needs_restart(*bundles, time.time() + days * 86400) is expected
