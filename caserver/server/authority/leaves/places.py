"""Counts the work in progress of each caller, and shares a number of places fairly between them."""

from __future__ import annotations


class Places:
    """Work in progress by caller."""

    def __init__(self) -> None:
        self.taken = 0
        self._of_caller: dict[str, int] = {}  # holds no zeros

    def enter(self, caller: str) -> None:
        """Take a place."""
        self._of_caller[caller] = self._of_caller.get(caller, 0) + 1
        self.taken += 1

    def leave(self, caller: str) -> None:
        """Free a place."""
        self.taken -= 1
        self._of_caller[caller] -= 1
        if not self._of_caller[caller]:
            del self._of_caller[caller]

    def refuses(self, caller: str, limit: int) -> bool:
        """Whether all places are taken.

        A caller below its equal share still gets one, until twice the number is taken.
        """
        own = self._of_caller.get(caller, 0)
        share = limit // (len(self._of_caller) + (own == 0))
        return self.taken >= limit and (own >= share or self.taken >= 2 * limit)
