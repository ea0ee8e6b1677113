"""Reads the answer to an order of several leaves, and checks each leaf."""

from __future__ import annotations

import msgspec
from msgspec import field

from caserver.client.client import Answer, ClientError
from caserver.client.leaf import Leaf, read_leaf
from caserver.client.list_results import ListResult
from caserver.common.key_types import PrivateKey
from caserver.pki.keys import pkcs8_pem


class SignResult(ListResult, frozen=True):
    """Answer to one CSR: a leaf, or an error."""

    chain_pem: str = field(name="CertPEM", default="")
    revision: str = field(name="Revision", default="")

    def leaf(self, key: PrivateKey, spiffe_id: str) -> Leaf:
        """Return the leaf; ValueError for an error, or for a leaf with another key or SPIFFE ID."""
        if self.error:
            raise ValueError(self.error)
        leaf = read_leaf(self.chain_pem, pkcs8_pem(key))
        if leaf.spiffe_id != spiffe_id:
            raise ValueError(f"the server signed a leaf for {leaf.spiffe_id}")
        return leaf


def read_results(answer: Answer, count: int) -> list[SignResult]:
    """Return one result for each of ``count`` CSRs; ClientError for any other answer."""
    try:
        results = msgspec.json.decode(answer.body, type=list[SignResult])
    except ValueError as exc:
        raise ClientError("the server answered something else than leaves") from exc
    if len(results) != count:
        raise ClientError(f"the server answered {len(results)} leaves for {count} CSRs")
    return results
