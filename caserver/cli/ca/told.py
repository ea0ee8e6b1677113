"""The holders and paragraphs that a waiting command has printed, so that its result does not repeat them."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from caserver.common.answers.holders import HolderGroup, Straggler

_COMMAND = "  caserver "


class Told:
    """The holders and the advice that the operator has read. All texts must be escaped."""

    def __init__(self) -> None:
        self._holders = set[tuple[str, str, str]]()
        self._unnamed = 0  # blockers that were only counted
        self._remedies = set[str]()
        self._paragraphs = set[str]()

    def add_holders(self, holders: Sequence[Straggler]) -> None:
        """Note holders that were printed with their remedies."""
        self._holders.update(map(_key, holders))
        self._remedies.update(holder["Remedy"] for holder in holders)

    def add_blockers(self, blockers: HolderGroup) -> None:
        """Note a table of blockers."""
        named = _named(blockers["Named"])
        self.add_holders(named)
        self._unnamed = blockers["Total"] - len(named)

    def forget_holders(self) -> None:
        """Let each holder be news again."""
        self._holders.clear()
        self._unnamed = 0

    def has_holder(self, holder: Straggler) -> bool:
        """Return whether a holder was printed with its present problem."""
        return _key(holder) in self._holders

    def has_remedy(self, holder: Straggler) -> bool:
        """Return whether the operator knows what to do about a holder."""
        return self.has_holder(holder) or holder.get("Remedy") in self._remedies

    def has_exactly(self, holders: Sequence[Straggler], total: int) -> bool:
        """Return whether all these holders were printed, and no others that have recovered since."""
        named = _named(holders)
        return set(map(_key, named)) == self._holders and total - len(named) == self._unnamed

    def has_paragraph(self, paragraph: str) -> bool:
        """Return whether ``news`` has noted a paragraph without a command line."""
        return paragraph in self._paragraphs

    def news(self, paragraphs: Iterable[str]) -> list[str]:
        """Return the paragraphs that were not printed yet, and note them. Advice is known by its command line."""
        found = []
        for paragraph in paragraphs:
            last_line = paragraph.rpartition("\n")[2]
            if (key := last_line if last_line.startswith(_COMMAND) else paragraph) not in self._paragraphs:
                self._paragraphs.add(key)
                found.append(paragraph)
        return found


def _named(holders: Sequence[Straggler]) -> list[Straggler]:
    return [holder for holder in holders if not holder.get("IsVanished")]


def _key(holder: Straggler) -> tuple[str, str, str]:
    """A holder that stays away is no news, although its reason changes with time."""
    return holder["Service"], holder["Holder"], "" if holder.get("Presence") == "away" else holder.get("Reason", "")
