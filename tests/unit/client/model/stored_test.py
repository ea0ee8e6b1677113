"""The memory of a client across a restart."""

import pytest

from caserver.client.model.clocks import Now
from caserver.client.model.stored import from_trust
from caserver.client.trust import Trust, fingerprint

STOLEN, GOOD = fingerprint(b"stolen"), fingerprint(b"good")


@pytest.mark.parametrize("name", [STOLEN, STOLEN[:16]])
def test_a_root_that_is_stored_as_trusted_and_as_withdrawn_stays_withdrawn(name):
    ca = from_trust(Trust("a.consul", frozenset({STOLEN, GOOD}), 7, withdrawn=(name,)), None, Now(0, 0))

    assert ca.trusted == {GOOD}
    assert ca.has_dropped(STOLEN)
