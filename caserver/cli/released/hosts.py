"""``acl host`` and ``acl join-token create``. Here -name never means an ID."""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial
from typing import TYPE_CHECKING

from caserver.cli.access import hosts, invite
from caserver.cli.access.acl import ACL
from caserver.cli.access.host_texts import HostPrinter, Row
from caserver.cli.released.acl import FrozenAccessPrinter, with_work

if TYPE_CHECKING:
    from caserver.common.answers.hosts import HostAnswer

# ruff: noqa: D102 - the methods are those of the plain printers


class FrozenHostPrinter(FrozenAccessPrinter, HostPrinter):
    """Has the rows of the releases."""

    last_login = "Last Proof"

    def description(self, host: HostAnswer) -> Iterable[Row]:
        return [("Description", host["Description"])]

    def presence(self, host: HostAnswer) -> Iterable[Row]:
        return []


_FROZEN = FrozenHostPrinter()


class FrozenInvitePrinter(invite.InvitePrinter):
    """Shows the whole host."""

    def invitation(self, host: HostAnswer) -> str:
        return _FROZEN.written(host)


def _delete(acl: ACL) -> None:
    hosts.delete_host(acl, hosts.selected_id(acl, hosts.match_name), _FROZEN)


COMMANDS = with_work(
    (*invite.COMMANDS, *hosts.COMMANDS),
    {
        "invite": partial(invite.invite, printer=FrozenInvitePrinter()),
        "hosts": partial(hosts.list_hosts, printer=_FROZEN),
        "hosts delete": _delete,
        "hosts prune": partial(hosts.prune_hosts, printer=_FROZEN),
        "hosts update": partial(hosts.update_host, printer=_FROZEN, match=hosts.match_name),
    },
)
