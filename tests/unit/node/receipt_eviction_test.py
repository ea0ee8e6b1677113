"""A full table of receipts keeps those that a census needs."""

from caserver.node.receipt_eviction import evicted
from caserver.state.receipt import Receipt


def test_a_long_leaf_keeps_its_receipt_beside_later_short_ones():
    ends = (8000, 9000, 600, 700)
    receipts = [Receipt("db", at, "root", at, 0, end, "host h", "", at, at) for at, end in enumerate(ends)]

    assert evicted(receipts, 2, 0) == ([receipts[2], receipts[0]], 0)


def test_a_loop_with_ever_shorter_leaves_loses_no_needed_receipt():
    receipts = [Receipt("db", at, "root", at, 0, 9000 - at, "host h", "", at, at) for at in range(1, 20)]

    assert evicted(receipts, 2, 0) == (receipts[-2:0:-1], 0)
