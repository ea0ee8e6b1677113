"""The base class of the commands of the replicated log; ``commands`` has the rules, and lists them all."""

from __future__ import annotations

from typing import ClassVar

from caserver.server.state.stored.level_numbers import FIRST_LEVEL
from caserver.server.state.stored.value import Value


class BaseCommand(Value, frozen=True, array_like=True, tag=True):
    """A command; its stored form begins with its name."""

    level: ClassVar[int] = FIRST_LEVEL  # ``replication.log.submit`` refuses the command in a cluster below this level
