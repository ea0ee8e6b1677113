"""Types of the documents in ``offers``. ``scripts/manual`` writes this file; do not edit it."""

from __future__ import annotations

from typing import TYPE_CHECKING, TypedDict

if TYPE_CHECKING:
    from caserver.common.answers import ca_list


class SignedOffer(TypedDict):
    """The bundle of this cluster for another caserver."""

    Offer: str
    Signers: ca_list.CAList
