"""A full table of receipts keeps those that a census needs."""

from msgspec.structs import replace

from caserver.node.receipt_eviction import evicted
from caserver.state.pods import Pod, PodReceipt
from caserver.state.receipt import RELEASED, Receipt


def test_a_long_leaf_keeps_its_receipt_beside_later_short_ones():
    ends = (8000, 9000, 600, 700)
    receipts = [Receipt("db", at, "root", at, 0, end, "host h", "", at, at) for at, end in enumerate(ends)]

    assert evicted(receipts, 2, 0) == ([receipts[2], receipts[0]], 0)


def test_a_loop_with_ever_shorter_leaves_loses_no_needed_receipt():
    receipts = [Receipt("db", at, "root", at, 0, 9000 - at, "host h", "", at, at) for at in range(1, 20)]

    assert evicted(receipts, 2, 0) == (receipts[-2:0:-1], 0)


def test_a_pod_keeps_the_receipt_of_the_leaf_in_its_files_and_a_released_one_goes():
    pod = Pod("c", "", "shop", "web-1", "u", "", 1)
    receipts = [
        PodReceipt("web", at, "root", at, at, 90000, pod.holder, "", at, at, pod, 0, "") for at in range(0, 14400, 3600)
    ]
    receipts.append(replace(receipts[-1], serial=1, first_at=RELEASED, at=10801))

    assert evicted(receipts, 2, 10810) == ([receipts[4], receipts[1], receipts[0]], 0)
    assert evicted(receipts, 1, 10810)[1] == 7200
    assert evicted(receipts, 1, 12000)[1] == 0
