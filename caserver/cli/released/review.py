"""``caserver operator review``: the report without an introduction. It tries every part, also before the first root."""

from __future__ import annotations

from dataclasses import replace
from functools import partial

from caserver.cli.access.review import REVIEW, review
from caserver.cli.access.review_printer import ReviewPrinter
from caserver.cli.released.checkup import FrozenCheckup


class FrozenReviewPrinter(ReviewPrinter):
    """Words a report as released."""

    def _introduction(self) -> list[str]:
        return []

    def _absent(self, titles: str) -> str:
        return f"None: {titles}"

    def _marks(self, since: str, hidden: int) -> list[str]:
        return [f"Marks count from {since}. Unchanged and not shown: {hidden}. Servers have no times."]


_review = partial(review, look=FrozenCheckup, is_hopeless=lambda _failure, _roots: False, printer=FrozenReviewPrinter())
COMMANDS = (replace(REVIEW, run=_review),)
