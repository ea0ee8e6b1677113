"""The exchange of receipts between any two servers."""

from __future__ import annotations

from caserver.operations.request import PEER_TIMEOUT, Answer, Request, operation
from caserver.state.holders import Receipt


class ReceiptPage(Answer, frozen=True):
    """Receipts that the other server lacks. Each process numbers the receipts that it knows."""

    process: str  # random ID of the sender; a restart changes it
    after: int  # the page has all receipts above this number
    until: int  # and up to this one
    more: bool
    receipts: tuple[Receipt, ...]
    received: tuple[str, int]  # process of the other server, and the number up to which the sender has its receipts
    floor: int  # receipts of leaves up to this index were evicted
    restore: tuple[int, int]  # index of the latest restore, and when a server first saw it


@operation(None, PEER_TIMEOUT, anywhere=True, level=2)
class ExchangeReceipts(Request[ReceiptPage], frozen=True):
    """Give a page to a server, and get one."""

    page: ReceiptPage
