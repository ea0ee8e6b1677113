"""A proof of a host counts only with a whole number as its time, and only near that time."""

import pytest

from caserver.pki.host_proof import Untimely, checked_proof, make_proof
from caserver.pki.jws import NotVerified, signed
from tests.testkit.keys import private_key

KEY, NOW = private_key("ec-256"), 1_800_000_000


@pytest.mark.parametrize("later", [-60, 60])
def test_the_clocks_may_differ_by_a_minute(later):
    assert checked_proof(make_proof(KEY, NOW + later), NOW)[1] == NOW + later


@pytest.mark.parametrize("issued_at", [NOW - 61, NOW + 61, -(10**15), 10**15])
def test_a_proof_of_another_time_learns_the_right_one(issued_at):
    with pytest.raises(Untimely) as refusal:
        checked_proof(make_proof(KEY, issued_at), NOW)

    assert refusal.value.wanted == NOW
    assert str(refusal.value).endswith(f"; next proof: iat={NOW}")


@pytest.mark.parametrize("issued_at", [None, True, str(NOW), NOW + 0.5])
def test_a_proof_needs_whole_seconds(issued_at):
    with pytest.raises(NotVerified, match="has no time"):
        checked_proof(signed({"aud": "caserver/join", "iat": issued_at}, KEY), NOW)
