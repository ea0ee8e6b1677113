"""The frozen output of the commands that change the CA, such as `connect ca rotate` and `connect ca set-config`."""

from __future__ import annotations

from typing import TYPE_CHECKING

from caserver.cli.ca import config_change, root_change, rotate
from caserver.cli.ca.plan_texts import ROTATED, PlanPrinter, in_full
from caserver.cli.frame.flags import Parsed
from caserver.cli.released.holders import FrozenHolderPrinter

if TYPE_CHECKING:
    from caserver.common.answers.ca import Plan


# ruff: noqa: D102 - the methods are those of PlanPrinter


class FrozenPlanPrinter(PlanPrinter):
    """Prints each change in full, with whole IDs."""

    holders = FrozenHolderPrinter()

    def _text(self, plan: Plan | None, done: str, *, dry_run: bool) -> str:
        return in_full(plan, done, dry_run=dry_run)

    def rotation(self, parsed: Parsed, plan: Plan | None) -> str:
        self.change(parsed, plan, ROTATED)
        return ""

    def interrupted(self) -> None:
        pass


_PRINTER = FrozenPlanPrinter()
COMMANDS = (*config_change.commands(_PRINTER), *root_change.commands(_PRINTER), *rotate.commands(_PRINTER))
