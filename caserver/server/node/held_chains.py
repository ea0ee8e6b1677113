"""Shortens the chains of cached leaves when a root leaves the trust bundle, or a link is dropped or ends.

Cached leaves also share the certificates of a long chain. With ML-DSA, those can have three times the size of the leaf.
"""

from __future__ import annotations

from functools import lru_cache

from msgspec.structs import replace

from caserver.pki.certificates import all_to_pem, load_certificate, read_all
from caserver.pki.one_path import Offered, one_path
from caserver.server.operations.ca import IssuedLeaf
from caserver.server.state.stored.model import CAState
from caserver.server.state.views.links import LAST_MINUTES, after_leaf, early_end, offered

_MEMO_MAX = 64
LONG_CHAIN = 16 << 10  # characters


def split(leaf: IssuedLeaf) -> tuple[IssuedLeaf, str]:
    """Return the leaf without the rest of a long chain, and that rest, which equal chains share. A short chain stays whole."""
    if len(leaf.chain_pem) <= LONG_CHAIN:
        return leaf, ""
    rest = _shared(after_leaf(leaf.chain_pem))
    return replace(leaf, chain_pem=leaf.chain_pem.removesuffix(rest)), rest


def joined(leaf: IssuedLeaf, rest: str) -> IssuedLeaf:
    """Reverse ``split``."""
    return replace(leaf, chain_pem=leaf.chain_pem + rest) if rest else leaf


@lru_cache(maxsize=_MEMO_MAX)
def _shared(text: str) -> str:
    return text


def cut_at(leaf: IssuedLeaf) -> float:
    """Return when the chain of a leaf must lose a link that expires before the leaf."""
    ends = early_end(leaf.chain_pem, leaf.not_after)
    return float("inf") if ends is None else ends - LAST_MINUTES


class HeldChains:
    """Thousands of leaves share a few chains, so each chain is verified once for a state of the roots."""

    def __init__(self) -> None:
        self._memo: dict[tuple[int, str, str, int], str] = {}

    def shortened(self, leaf: IssuedLeaf, state: CAState, ending_at: float | None) -> str:
        """Return the chain (PEM) as one path to a listed root; unchanged if there is none.

        With ``ending_at``, links go that are in their last minutes at this time.
        """
        if not (rest := after_leaf(leaf.chain_pem)):
            return leaf.chain_pem
        outlives = 0 if ending_at is None else int(ending_at) + LAST_MINUTES
        key = state.roots_index, leaf.root_id, rest, outlives
        if key not in self._memo:
            if len(self._memo) >= _MEMO_MAX:
                self._memo.clear()
            self._memo[key] = _after_leaf(leaf.chain_pem, state, outlives)
        return leaf.chain_pem.removesuffix(rest) + self._memo[key]


def _after_leaf(chain_pem: str, state: CAState, outlives: int) -> str:
    chain = tuple(read_all(chain_pem))
    served = Offered(load_certificate(pem) for root in state.roots for pem in offered(state, root))
    usable = [each for each in chain if each in served and each.not_valid_after_utc.timestamp() > outlives]
    path = one_path(chain, [load_certificate(root.pem) for root in state.roots], usable)
    return after_leaf(chain_pem) if path in ((), chain) else all_to_pem(path[1:])
