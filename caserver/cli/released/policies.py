"""``acl policy``."""

from __future__ import annotations

from functools import partial

from caserver.cli.access import policies
from caserver.cli.released.acl import FROZEN, with_work

COMMANDS = with_work(policies.COMMANDS, {"policies delete": partial(policies.delete_policy, printer=FROZEN)})
