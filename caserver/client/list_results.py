"""The error of one item in an answer with several leaves."""

from __future__ import annotations

from msgspec import Struct, field

from caserver.client.failures import UnexpectedResponse


class ListResult(Struct, frozen=True, kw_only=True, rename="pascal"):
    """Base of the result for one CSR or pod. These members are empty if it has got a leaf."""

    error: str = ""
    status: int = 0
    code: str = ""
    values: dict[str, str] = field(default_factory=dict)

    @property
    def refusal(self) -> UnexpectedResponse:
        """The error that a request for this item alone would have raised."""
        return UnexpectedResponse(self.status, self.error, code=self.code, values=self.values)
