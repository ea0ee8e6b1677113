"""The index of pods stays small, and does not depend on the order of receipts or on a clock that was wrong."""

from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from caserver.common.pod_times import PROJECTION
from caserver.server.holders.pod_table import SIGNERS_MAX, PodTable
from caserver.server.holders.pods import Pod, PodReceipt, Signer
from caserver.server.state.stored.acl import ACLState
from caserver.server.state.stored.model import HOUR

POD = Pod("c", "", "shop", "web-1", "u", "", 1)
RECEIPTS = [
    PodReceipt("web", at, "root", at, at, at + 24 * HOUR, POD.holder, "", at, at, POD, at + HOUR, "root", at)
    for at in range(HOUR, 6 * HOUR, HOUR)
]


@given(st.permutations(RECEIPTS))
def test_a_pod_uses_its_last_leaf_in_any_order_of_the_receipts(receipts):
    table = PodTable(lambda *_: True)
    for each in receipts:
        table.add(each)

    assert [*table.in_use(5 * HOUR + PROJECTION - 1)] == [RECEIPTS[-1], RECEIPTS[-2]]
    assert [*table.in_use(5 * HOUR + PROJECTION)] == [RECEIPTS[-1]]
    assert [*table.in_use(29 * HOUR)] == []
    table.keep(lambda each: each not in RECEIPTS[-2:])
    assert [*table.in_use(5 * HOUR)] == []  # the earlier ones have left the index


def test_a_call_with_a_time_in_the_future_does_not_hide_the_true_one():
    table, true, ahead = (
        PodTable(lambda *_: True),
        Signer("c", "", "", 6 * HOUR, 1000),
        Signer("c", "", "", HOUR, 1000 + 9000 * HOUR),
    )
    for each in (ahead, true, ahead):
        table.add_signer(each, 1000)

    assert table.renewal(ACLState(), 1000) == 6 * HOUR


def test_the_clusters_that_have_been_silent_longest_are_forgotten():
    table = PodTable(lambda *_: True)
    for number, name in enumerate([*range(SIGNERS_MAX), 0, SIGNERS_MAX]):
        table.add_signer(Signer(str(name), "", "", HOUR, number), number)

    assert (len(table.signers), ("0", "") in table.signers, ("1", "") in table.signers) == (SIGNERS_MAX, True, False)


def test_a_caller_in_a_loop_does_not_lengthen_the_list_of_its_pod():
    table, first = PodTable(lambda *_: True), replace(RECEIPTS[0], pod=replace(POD, leaves=2))
    for number in range(100):
        table.add(replace(first, serial=number, index=number, not_after=first.not_after - number))

    ends = [each.not_after for each in table.in_use(2 * HOUR)]
    assert (len(ends), max(ends)) == (7, first.not_after)


def test_a_full_table_keeps_all_signers_and_then_drops_one_of_the_busiest_caller():
    table = PodTable(lambda *_: True)
    table.add_signer(Signer("real", "honest", "", HOUR, 0), 0)
    for number in range(1, SIGNERS_MAX):
        table.add_signer(Signer(str(number), "liar", "", HOUR, number), number)
    full = {*table.signers}

    table.add_signer(Signer("last", "liar", "", HOUR, SIGNERS_MAX), SIGNERS_MAX)

    assert len(full) == len(table.signers) == SIGNERS_MAX
    assert full - {*table.signers} == {("1", "liar")}


def test_undelivered_leaves_keep_the_last_expiry_for_each_root():
    ends = [("old", 9), ("old", 7), ("new", 5), ("new", 6)]
    table = PodTable(lambda *_: True)
    for number, (root, end) in enumerate(ends):
        table.add(replace(RECEIPTS[0], serial=number, index=number, root_id=root, not_after=end * HOUR, delivered_at=0))

    assert {(each.root_id, each.not_after // HOUR) for each in table.in_use(HOUR)} == {("old", 9), ("new", 6)}
