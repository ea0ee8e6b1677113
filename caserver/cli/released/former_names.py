"""Public names of the releases that have become methods or members. Only ``caserver.former`` leads here."""

from __future__ import annotations

from collections.abc import Mapping

from caserver.cli.ca.holder_narrator import GOALS
from caserver.cli.calls import routes
from caserver.cli.released.acl import FROZEN
from caserver.cli.released.holders import FrozenHolderPrinter

CONFIGURATION = routes.GET_CA_CONFIGURATION.path
NEW_LEAVES = GOALS["rotate"]
NO_LEADER = "No cluster leader"
Document = dict[str, object]
Report = Mapping[str, object]
counts = FrozenHolderPrinter().counts
listed = FrozenHolderPrinter().listed
go_time = FROZEN.time
token_text = FROZEN.token
