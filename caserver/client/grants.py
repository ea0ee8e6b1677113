"""Ask the servers what the next leaves of some services will have."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec
from msgspec import Struct

from caserver.client.client import ClientError
from caserver.client.servers import Servers

SERVICES_MAX = 100  # in one request; the limit of the API


class Grant(Struct, frozen=True, rename="pascal"):
    """The part of a grant that a client acts on."""

    service: str
    revision: str
    key_type: str = ""  # a parameter set of ML-DSA; empty for P-256


def fetch_grants(servers: Servers, services: Sequence[str]) -> dict[str, Grant]:
    """Return the grants by service, without the services that the token does not allow; ClientError."""
    found = list[Grant]()
    for start in range(0, len(services), SERVICES_MAX):
        body = msgspec.json.encode({"Services": services[start : start + SERVICES_MAX]})
        answer = servers.call("POST", "/v1/connect/ca/grants", body=body)
        try:
            found += msgspec.json.decode(answer.body, type=list[Grant])
        except ValueError as exc:
            raise ClientError("the server answered something else than grants") from exc
    return {each.service: each for each in found}
