"""The text of a holder keeps its released form, and no subject is read as syntax."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from caserver.server.holders.identity import CACHED_LEAF, UNKNOWN, Holder, Kind, read_holder, read_ledger_name

SUBJECTS = st.lists(st.sampled_from(["on", "at", "of", "user", "/", "\n", ""]) | st.text(max_size=3)).map(" ".join)
ADDRESSES = ["10.0.0.1", "::1 of at", "user 0", "user 0 of on"]
PLACES = [*({"address": address} for address in ADDRESSES), *({"name": name} for name in ("a/b", "on", "at", "user"))]


@given(SUBJECTS, st.sampled_from(PLACES))
def test_any_subject_returns_from_the_text(subject, place):
    holder = Holder(Kind.LOGIN, f"ci/{subject}", **place)

    found = read_holder(holder.text)

    assert (found, found.login, found.may_be_several) == (holder, ("ci", subject), "address" in place)


def test_an_address_may_change_but_a_name_tells_processes_apart():
    holders = map(read_holder, ("token 2b at 10.0.0.1", "token 2b on node-1"))

    assert [holder.at_any_address.text for holder in holders] == ["token 2b", "token 2b on node-1"]


def test_subjects_with_the_same_first_word_have_different_owners():
    assert len({read_holder(f"login ci/Build Agent {number} at 10.0.0.1").owner for number in (1, 2)}) == 2


@pytest.mark.parametrize(
    ("text", "holder"),
    [
        ("host 1a", Holder(Kind.HOST, "1a")),
        ("host 1a at ::1 of ca1", Holder(Kind.HOST, "1a", "::1 of ca1")),
        ("token 2b on node-1", Holder(Kind.TOKEN, "2b", name="node-1")),
        ("login ci/ at user 0", Holder(Kind.LOGIN, "ci/", "user 0")),
        ("address user 0 of ca1", Holder(Kind.ADDRESS, "user 0 of ca1")),
        ("caller on node-1", Holder(Kind.CALLER, name="node-1")),
        ("pod 3c", Holder(Kind.POD, "3c")),
        ("unknown holders", UNKNOWN),
        ("", Holder(Kind.OTHER)),
    ],
)
def test_the_stored_texts_stay(text, holder):
    assert (read_holder(text), holder.text) == (holder, text)


def test_a_cached_leaf_has_no_holder_in_the_ledger():
    """Release 0.5.0 has the same reader, and takes any name for one holder."""
    assert read_ledger_name(CACHED_LEAF)[0] == ""
