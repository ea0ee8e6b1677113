"""The frozen output of `connect ca revoke`, which also takes an ID only as it is given."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

from caserver.cli.ca.command_lines import Retry
from caserver.cli.ca.revoke import REVOKE, revoke
from caserver.cli.ca.revoke_request import Revocation
from caserver.cli.ca.revoke_texts import RevocationPrinter
from caserver.cli.calls.api import API
from caserver.cli.released.holders import FrozenHolderPrinter
from caserver.common.notes import Note

if TYPE_CHECKING:
    from caserver.common.answers.revocation import RevocationStatus


# ruff: noqa: D102 - the methods are those of RevocationPrinter

_UNCHECKED = (
    "For {} of the holders that are not behind, no check has seen that the program has dropped the old roots.\n"
    "A reload can succeed and load nothing. To be sure, restart each program that reads files and has no check,\n"
    "or that does not show its roots. See: caserver help stolen-host"
)


class FrozenRevocationPrinter(RevocationPrinter):
    """Prints the sentences of the servers as they are, and each warning at once."""

    holders = FrozenHolderPrinter()
    last_warnings = ()

    def step(self, step: Note) -> str:
        return f"Done: {step}"

    def warning(self, note: Note) -> str:
        return note

    def result(self, report: RevocationStatus, retry: Retry) -> str:
        head = f"\n{self._headline(report)}"
        return "\n\n".join(
            [head, *self.holders.counts(report), *self._details(report, retry), *self._reminders(report)]
        )

    def _reminders(self, report: RevocationStatus) -> Iterator[str]:
        if report["RootIDs"]:
            return
        if report.get("Unchecked"):
            yield _UNCHECKED.format(report["Unchecked"])
        if report["Warnings"]:
            yield "The warnings above say what is left to do."

    def _stolen(self, report: RevocationStatus) -> str:
        return ", ".join(report["Stolen"])

    def _advice_for_fetched_leaves(self, report: RevocationStatus) -> list[str]:
        return []


def _as_given(_api: API, request: Revocation) -> Revocation:
    return request


COMMANDS = (replace(REVOKE, run=partial(revoke, printer=FrozenRevocationPrinter(), complete=_as_given)),)
