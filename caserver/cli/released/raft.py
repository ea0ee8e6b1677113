"""``operator raft``. Its list needs a leader, and has no health."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from functools import partial

from caserver.cli.calls import routes
from caserver.cli.calls.api import API
from caserver.cli.cluster.operator import LIST, TRANSFER_LEADER, peer_table, transfer_leader
from caserver.cli.frame.failures import Phrase
from caserver.cli.frame.flags import Parsed
from caserver.cli.printers.results import show_data


def _list_peers(parsed: Parsed, environ: Mapping[str, str]) -> None:
    failure = Phrase("Error getting peers: Failed to retrieve raft configuration")
    show_data(parsed, API(parsed, environ).ask(failure, routes.GET_OPERATOR_RAFT_CONFIGURATION), peer_table)


COMMANDS = (
    replace(LIST, run=_list_peers),
    replace(TRANSFER_LEADER, run=partial(transfer_leader, printer=lambda _: "Success")),
)
