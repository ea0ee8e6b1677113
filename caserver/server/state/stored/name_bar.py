"""The bar on the name of a host, and the command with which an operator sets or ends it."""

from __future__ import annotations

import hashlib
from typing import ClassVar

from caserver.server.state.stored.command import BaseCommand
from caserver.server.state.stored.level_numbers import NAME_BARS_LEVEL
from caserver.server.state.stored.value import Value


class NameBar(Value, frozen=True, gc=False):
    """The refusal of repeated invitations for a name. An ended bar stays, because a revocation of its host renews it."""

    name: str
    at: int
    host_id: str = ""  # the last host with this name; empty if only an operator knows of it
    is_revoked: bool = False  # a revocation has named that host, or an operator has set the bar
    readmitted_at: int | None = None

    @property
    def id(self) -> str:
        """The name in the API, in the form of ``Principal.id``."""
        return hashlib.sha256(f"host name {self.name.lower()}".encode()).hexdigest()[:32]


class SetNameBar(BaseCommand, frozen=True):
    """Bar a name, or readmit it."""

    level: ClassVar[int] = NAME_BARS_LEVEL

    request_id: str
    at: int
    name: str
    is_barred: bool
