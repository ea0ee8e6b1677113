"""The results of the commands that change the CA, such as `connect ca rotate` and `connect ca set-config`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from caserver.cli.ca import config_change, root_change, rotate
from caserver.cli.ca.plan_texts import ROTATED, UNCHANGED, PlanPrinter, details, is_unchanged, warning_lines
from caserver.cli.released.holders import FrozenHolderPrinter

if TYPE_CHECKING:
    from caserver.common.answers.ca import Plan, RootChange


class FrozenPlanPrinter(PlanPrinter):
    """Prints each change in full, with whole IDs. The result is the first line, where scripts look for that of Consul."""

    holders = FrozenHolderPrinter()

    def _planned(self, plan: Plan | None, blockers: Sequence[str]) -> str:
        head = UNCHANGED if is_unchanged(plan) else "Nothing has changed yet. The plan:"
        return "\n\n".join([head, *details(plan, dry_run=True), *_warnings(plan), *blockers])

    def _done(self, plan: Plan | None, done: str) -> str:
        unchanged = [UNCHANGED] if is_unchanged(plan) else []
        return "\n\n".join([done, *unchanged, *details(plan, dry_run=False), *_warnings(plan)])

    def _rotation(self, plan: Plan, rotation: RootChange) -> str:
        return self._done(plan, ROTATED)

    def _rotation_begun(self, plan: Plan, rotation: RootChange) -> str:
        return self._done({**plan, "Warnings": []}, ROTATED)


def _warnings(plan: Plan | None) -> list[str]:
    return ["\n".join(lines)] if (lines := warning_lines(plan)) else []


_PRINTER = FrozenPlanPrinter()
COMMANDS = (*config_change.commands(_PRINTER), *root_change.commands(_PRINTER), *rotate.commands(_PRINTER))
