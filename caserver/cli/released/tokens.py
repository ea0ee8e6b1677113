"""``acl token``. Its ``replace`` only warns if the caller has given another token than that of the file."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from functools import partial

from caserver.cli.access import access_repair, tokens
from caserver.cli.frame.flags import Parsed
from caserver.cli.printers.output import warn
from caserver.cli.released.acl import FROZEN, with_work

_IGNORED = (
    "-token is ignored: this command replaces the token in the file of the environment. To replace the token of -token, "
    "save it in a file, and give that file with -token-file"
)


def _replace(parsed: Parsed, environ: Mapping[str, str]) -> None:
    if access_repair.has_other_token(parsed, environ):
        warn([_IGNORED])
        parsed = replace(parsed, given={**parsed.given, "token": ""})
    access_repair.replace_token(parsed, environ)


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
COMMANDS += (replace(access_repair.REPLACE, run=_replace),)
