"""The exchange of receipts between any two servers."""

from __future__ import annotations

import msgspec

from caserver.server.holders.contacts import ContactRecord
from caserver.server.holders.pods import PodReceipt, Signer
from caserver.server.holders.receipt import Receipt
from caserver.server.holders.reported import NotedReport, Reported
from caserver.server.holders.tallies import Tally
from caserver.server.operations.request import PEER_TIMEOUT, Answer, Request, Writes, operation

TALLIES_LEVEL = 3


class ReceiptPage(Answer, frozen=True):
    """Receipts that the other server lacks. Each process numbers the receipts that it knows.

    ``node.record_file`` stores such pages, so every later release must read them.
    """

    process: str  # random ID of the sender; a restart changes it
    after: int  # the page has all receipts above this number
    until: int  # and up to this one
    more: bool
    receipts: tuple[Receipt, ...]
    received: tuple[str, int]  # process of the other server, and the number up to which the sender has its receipts
    floor: int  # leaves up to this index may have lost receipts that a census needs
    restore: tuple[int, int]  # index of the latest restore, and when a server first saw it
    tallies: tuple[Tally, ...] | msgspec.UnsetType = msgspec.UNSET  # from level 3 on, and only on a last page
    pod_receipts: tuple[PodReceipt, ...] | msgspec.UnsetType = msgspec.UNSET  # level 3
    signers: tuple[Signer, ...] | msgspec.UnsetType = msgspec.UNSET  # level 3
    reports: tuple[Reported, ...] | msgspec.UnsetType = msgspec.UNSET  # while the servers take reports, as are the next
    bundle_read_at: int | msgspec.UnsetType = msgspec.UNSET  # when a program last fetched the SPIFFE bundle
    offer_read_at: int | msgspec.UnsetType = msgspec.UNSET  # the same for the offer to another caserver
    noted_reports: tuple[NotedReport, ...] | msgspec.UnsetType = msgspec.UNSET  # from here on: to release 0.5.0
    contacts: tuple[ContactRecord, ...] | msgspec.UnsetType = msgspec.UNSET
    began_at: float | msgspec.UnsetType = msgspec.UNSET  # start of the earliest process that has passed its records on


@operation(None, PEER_TIMEOUT, writes=Writes.NOTHING, anywhere=True, level=2)
class ExchangeReceipts(Request[ReceiptPage], frozen=True):
    """Give a page to a server, and get one."""

    page: ReceiptPage
