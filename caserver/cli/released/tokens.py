"""``acl token``. Its ``replace`` does not check that the file has the caller's token."""

from __future__ import annotations

from dataclasses import replace
from functools import partial

from caserver.cli.access import access_repair, tokens
from caserver.cli.released.acl import FROZEN, with_work

COMMANDS = with_work(
    tokens.COMMANDS,
    {
        "tokens": partial(tokens.list_tokens, printer=FROZEN),
        "tokens clone": partial(tokens.clone_token, printer=FROZEN),
        "tokens create": partial(tokens.create_token, printer=FROZEN),
        "tokens delete": partial(tokens.delete_token, printer=FROZEN),
        "tokens read": partial(tokens.read_token, printer=FROZEN),
        "tokens update": partial(tokens.update_token, printer=FROZEN),
    },
)
COMMANDS += (replace(access_repair.REPLACE, run=access_repair.replace_token),)
