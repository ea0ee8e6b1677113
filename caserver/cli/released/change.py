"""The results of the commands that change the CA, such as `connect ca rotate` and `connect ca set-config`."""

from __future__ import annotations

from typing import TYPE_CHECKING

from caserver.cli.ca import config_change, root_change, rotate
from caserver.cli.ca.plan_texts import PlanPrinter, in_full
from caserver.cli.released.holders import FrozenHolderPrinter

if TYPE_CHECKING:
    from caserver.common.answers.ca import Plan, RootChange


class FrozenPlanPrinter(PlanPrinter):
    """Prints each change in full, with whole IDs."""

    holders = FrozenHolderPrinter()

    def _with_ids(self, text: str) -> str:
        return text

    def _new_root(self, plan: Plan, rotation: RootChange, done: str, *, is_expected: bool) -> str:
        return in_full(plan, done, dry_run=False)


_PRINTER = FrozenPlanPrinter()
COMMANDS = (*config_change.commands(_PRINTER), *root_change.commands(_PRINTER), *rotate.commands(_PRINTER))
