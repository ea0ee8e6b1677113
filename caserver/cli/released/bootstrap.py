"""``acl bootstrap``."""

from __future__ import annotations

from functools import partial

from caserver.cli.access import mode
from caserver.cli.released.acl import FROZEN, with_work

COMMANDS = with_work(mode.COMMANDS, {"acl bootstrap": partial(mode.bootstrap, printer=FROZEN)})
