"""The commands about machines that join with a JWT. Such a join itself is a ``SetHost``."""

from __future__ import annotations

from typing import ClassVar

from caserver.server.state.stored.command import BaseCommand
from caserver.server.state.stored.level_numbers import MACHINES_LEVEL
from caserver.server.state.stored.login import Principal


class _MachineCommand(BaseCommand, frozen=True):
    level: ClassVar[int] = MACHINES_LEVEL

    request_id: str
    at: int


class DismissHost(_MachineCommand, frozen=True):
    """Delete a host like ``DeleteHost``, but let its machine join again."""

    host_id: str


class MarkDeparture(_MachineCommand, frozen=True):
    """Note that the machine of a host shuts down, and delete the tokens of the host."""

    host_id: str
    kept_until: int


class AddBar(_MachineCommand, frozen=True):
    """Bar a machine that is no host, or a subject."""

    principal: Principal


class Readmit(_MachineCommand, frozen=True):
    """Accept the JWTs that a barred machine or subject gets from now on."""

    principal: Principal
