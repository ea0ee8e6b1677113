"""Make the active server of a Vault cluster answer, at whichever server a request arrives.

A standby of OpenBao answers from its own copy, which lags behind. It would not know the role that we have just written,
and a cleanup could take an engine for empty. But a standby forwards each request whose ``X-Vault-Index`` it has not
reached, and the active server ignores that header. So we send an index that no server reaches. The index of our own last
write would not cover the writes of a former leader, or of an operator.

Only a cluster that has sent an index in OpenBao's form gets the header. Standbys of HashiCorp Vault's community edition
send none, and forward all requests anyway.
"""

from __future__ import annotations

import base64
import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from typing import Any

import msgspec

from caserver.common.text.fields import Secret
from caserver.server.providers.vault.answers import MOUNTS_PATH, Answer, Position

_UNREACHED = str(2**63 - 1)
_READS = ("get", "list")
_SIGNS_LEAF = re.compile(r".+/issuer/[^/]+/sign/[^/]+")


@dataclass(frozen=True, slots=True)
class Request:
    """One request below ``/v1/``."""

    method: str
    path: str
    body: Mapping[str, Any] | None = field(default=None, repr=False)
    namespace: str = ""
    token: Secret | None = None
    to_active_of: str = ""  # the ID of the Vault cluster whose standbys must forward the request

    @property
    def headers(self) -> dict[str, str]:
        """Vault's own headers, with the token in plain text."""
        headers = {}
        if self.token is not None:
            headers["X-Vault-Token"] = self.token.reveal()
        if self.namespace:
            headers["X-Vault-Namespace"] = self.namespace
        if self.to_active_of:
            position = msgspec.json.encode(Position(self.to_active_of, _UNREACHED))
            headers["X-Vault-Index"] = base64.b64encode(position).decode()
            headers["X-Vault-Inconsistent"] = "forward-active-node"
        return headers


class Standbys:
    """Learns the ID of the cluster at one address, and routes requests with it. Several threads may use it at once."""

    def __init__(self) -> None:
        self._cluster: str | None = None  # None: not known yet; empty: the servers send no index

    def ask(self, request: Request, exchange: Callable[[Request], Answer]) -> Answer:
        """Return the answer of the active server, or a leaf that a standby has signed.

        A standby may sign, because its leaf is as good, and it goes on signing while Vault elects another server.
        """
        if request.path.startswith("sys/health"):  # it describes the server that we reach
            return exchange(request)
        signs_leaf = _SIGNS_LEAF.fullmatch(request.path) is not None
        routed_to = "" if signs_leaf else self._cluster or ""
        answer = exchange(replace(request, to_active_of=routed_to))
        if answer.cluster:
            self._cluster = answer.cluster
        if not _may_be_outdated(request, answer):
            return answer
        if self._cluster is None and not answer.ok:  # a refusal has no index
            probe = exchange(Request("get", MOUNTS_PATH))
            self._cluster = probe.cluster or self._cluster or ""
        cluster = self._cluster
        return exchange(replace(request, to_active_of=cluster)) if cluster and cluster != routed_to else answer


def _may_be_outdated(request: Request, answer: Answer) -> bool:
    """Whether a standby could have given this answer by itself, and a second request does no harm."""
    if request.token is None or answer.failed:  # Vault locks a user out after a few refused logins
        return False
    return request.method in _READS or not answer.ok
