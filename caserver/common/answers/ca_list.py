"""Types of the documents in ``ca_list``. ``scripts/manual`` writes this file; do not edit it."""

from __future__ import annotations

from typing import TypedDict


class CAList(TypedDict):
    """CA certificates in PEM, the issuing one first, and the signature of each."""

    Certificates: list[str]
    Signatures: list[str]
