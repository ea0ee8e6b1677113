"""The short form of ``scripts/revocation``: an untidy fleet with five failing hosts, a killed command and a killed leader."""

from contextlib import ExitStack

import pytest

from tests.testkit.trials.revocation.site import Site, unavailable
from tests.testkit.trials.revocation.stages import SHORT
from tests.testkit.trials.revocation.trial import Trial

PAUSE = 1.5  # seconds between two connections of a client; the machine is busy with other tests


def test_a_revocation_in_an_untidy_fleet_waits_only_for_failing_hosts_and_ends_by_itself_after_their_repair():
    if (reason := unavailable()) is not None:
        pytest.skip(reason)
    with ExitStack() as stack:
        Trial(Site(stack, print, has_partner=False), stack, pause=PAUSE, tell=print).run(SHORT)
