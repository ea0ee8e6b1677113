"""The short form of ``scripts/revocation``: five faults in one revocation, and then the death of all servers."""

from contextlib import ExitStack

import pytest

from tests.testkit.trials.revocation.site import Site, unavailable
from tests.testkit.trials.revocation.trial import SHORT, Trial

PAUSE = 0.5  # seconds between two connections of a client; the machine is busy with other tests


@pytest.mark.timeout(600)
def test_revoke_names_each_broken_host_and_the_thief_is_refused_when_it_finishes_after_the_repairs():
    if (reason := unavailable()) is not None:
        pytest.skip(reason)
    with ExitStack() as stack:
        Trial(Site(stack, print, has_partner=False), stack, pause=PAUSE, tell=print).run([*SHORT])
