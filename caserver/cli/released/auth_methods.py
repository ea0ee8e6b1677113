"""``acl auth-method`` and ``acl binding-rule``."""

from __future__ import annotations

from functools import partial

from caserver.cli.access import auth_methods
from caserver.cli.released.acl import FROZEN, with_work

COMMANDS = with_work(
    auth_methods.COMMANDS,
    {
        "auth-methods delete": partial(auth_methods.delete_method, printer=FROZEN),
        "binding-rules delete": partial(auth_methods.delete_rule, printer=FROZEN),
    },
)
