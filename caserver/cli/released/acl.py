"""What the released spellings below ``acl`` share: times as Go prints them, and Consul's word for a deletion."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace

from caserver.cli.access.acl import ACL, with_acl
from caserver.cli.access.texts import AccessPrinter
from caserver.cli.frame.flags import Command


class FrozenAccessPrinter(AccessPrinter):
    """Prints what the releases have printed."""

    time_format = "%Y-%m-%d %H:%M:%S +0000 UTC"

    def deleted(self, kind: str, key: str, name: str) -> str:
        """Name the object as the request did."""
        return f'{kind.capitalize()} "{key}" deleted successfully'


FROZEN = FrozenAccessPrinter()


def with_work(commands: Iterable[Command], work: Mapping[str, Callable[[ACL], None]]) -> tuple[Command, ...]:
    """Return the commands that ``work`` names, each with that function in place of its own."""
    named = {command.words: command for command in commands}
    return tuple(replace(named[words], run=with_acl(function)) for words, function in work.items())
