"""The result of `connect ca revoke`. That spelling takes an ID only as it is given."""

from __future__ import annotations

from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING

from caserver.cli.ca.revoke import REVOKE, revoke
from caserver.cli.ca.revoke_request import Revocation
from caserver.cli.ca.revoke_texts import RevocationPrinter
from caserver.cli.calls.api import API
from caserver.cli.released.holders import FrozenHolderPrinter

if TYPE_CHECKING:
    from caserver.common.answers.revocation import RevocationStatus


class FrozenRevocationPrinter(RevocationPrinter):
    """Names a stolen host with its ID, and counts the holders as released."""

    holders = FrozenHolderPrinter()

    def _as_dry_run(self, report: RevocationStatus, paragraphs: list[str]) -> list[str]:
        return ["Nothing has changed yet. The plan:" if report["Steps"] else self._without_steps(report), *paragraphs]

    def _stolen(self, report: RevocationStatus) -> str:
        return ", ".join(report["Stolen"])


def _as_given(_api: API, request: Revocation) -> Revocation:
    return request


COMMANDS = (replace(REVOKE, run=partial(revoke, printer=FrozenRevocationPrinter(), complete=_as_given)),)
