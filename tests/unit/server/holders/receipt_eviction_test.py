"""A full table of receipts keeps those that a census needs."""

from caserver.server.holders.pods import Pod, PodReceipt
from caserver.server.holders.receipt import Receipt
from caserver.server.holders.receipt_eviction import evicted


def test_a_long_leaf_keeps_its_receipt_beside_later_short_ones():
    ends = (8000, 9000, 600, 700)
    receipts = [Receipt("db", at, "root", at, 0, end, "host h", "", at, at) for at, end in enumerate(ends)]

    assert evicted(receipts, 2) == ([receipts[2], receipts[0]], 0)


def test_a_loop_with_ever_shorter_leaves_loses_no_needed_receipt():
    receipts = [Receipt("db", at, "root", at, 0, 9000 - at, "host h", "", at, at) for at in range(1, 20)]

    assert evicted(receipts, 2) == (receipts[-2:0:-1], 0)


def test_the_leaves_that_a_pod_uses_keep_their_receipts():
    pod = Pod("c", "", "shop", "web-1", "u", "", 1)
    receipts = [PodReceipt("web", at, "root", at, at, 90000, pod.holder, "", at, at, pod, 0, "") for at in range(1, 5)]

    assert evicted(receipts, 2, receipts[1:3]) == ([receipts[3], receipts[0]], 0)
    assert evicted(receipts, 1, receipts[1:3])[1] == 2


def test_a_caller_that_makes_up_names_displaces_no_other():
    holders = ["token honest at ::1", *(f"token loop on {number}" for number in range(9))]
    receipts = [Receipt("db", at, "root", at, 0, 9000, each, "", at, at) for at, each in enumerate(holders)]

    assert receipts[0] not in evicted(receipts[::-1], 2)[0]
