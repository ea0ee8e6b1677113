"""The order in which one client tries the servers. Pure.

If all clients had the same order, those of a failed server would all move to the same one, and a rolling restart would gather
the whole fleet there.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence

from caserver.common.environment import Entropy

_STARTS = 1 << 32  # enough for every order of twelve servers


def random_start(entropy: Entropy) -> int:
    """Return a ``start`` for which all orders are equally likely."""
    return int(entropy.uniform(0, _STARTS))


def own_order[Address](addresses: Sequence[Address], start: int) -> list[Address]:
    """Return the order with the number ``start``.

    It begins with the address at that index, modulo their number. The quotient chooses the next address in the same way. So a
    small ``start`` only rotates the list.
    """
    left = deque(addresses)
    order = []
    while left:
        start, place = divmod(start, len(left))
        left.rotate(-place)
        order.append(left.popleft())
    return order
