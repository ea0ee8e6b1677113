"""Checks that every living leaf verifies under every trust bundle in use.

A client may keep any former bundle while the root that was active then is still needed. Three limits end this: more
rotations than a chain has room for, a rotation that its operator wanted without cross-signing, and the shortening of chains
for a withdrawal. Under the present bundle, the whole chain must also be one path.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from datetime import UTC, datetime

from caserver.pki.chain import CROSS_SIGNED_MAX
from caserver.server.operations.ca import IssuedLeaf
from caserver.server.state.stored.model import CAState
from caserver.server.state.views.lifecycle import linked_roots
from caserver.server.state.views.lineage import lineage
from tests.testkit.judges.paths import verify_chain, verify_whole_chain
from tests.testkit.rigs.nodes import split_chain

_BACKDATED = 60  # seconds by which a leaf may begin before it is issued


@dataclass(frozen=True, slots=True)
class _Bundle:
    active: str
    pems: tuple[str, ...]


class Bundles:
    """The bundles in use and the leaves of a run."""

    def __init__(self, fail: Callable[[str], None]) -> None:
        self._fail = fail
        self._listed: tuple[str, ...] = ()
        self._present: tuple[str, ...] = ()  # PEM
        self._bundles: dict[tuple[str, ...], _Bundle] = {}
        self._leaves: list[IssuedLeaf] = []
        self._roots_index = 0
        self._reset = 0  # index of the last restore or withdrawal
        self._activated: deque[str] = deque(maxlen=CROSS_SIGNED_MAX + 1)  # the roots that were active last, in order
        self._seen: set[int] = set()  # serials of leaves whose signature was checked
        self._ways: set[tuple[str, tuple[str, ...], _Bundle]] = set()  # from an issuer to a root

    def changed(self, state: CAState, *, at: int) -> None:
        """Note the state that a command produced at the instant ``at``."""
        active = state.active_root
        if active is None or state.roots_index == self._roots_index:
            return
        if state.restored_index > self._reset:
            self.reset(state.restored_index)
        if self._rotated_alone(state, active.id):
            self.drop_former()
        self._roots_index = state.roots_index
        self._listed = tuple(root.id for root in state.roots)
        before, self._present = self._present, tuple(root.pem for root in state.roots)
        for leaf in self._leaves:
            if leaf.not_after >= at and not {*before} <= {*self._present}:
                self._check_whole(leaf, max(at, leaf.not_before + _BACKDATED))
            if leaf.root_id not in self._listed and leaf.not_after >= at:
                self._fail(f"the root of a leaf of {leaf.service} was pruned before the leaf expired")
        if not self._activated or self._activated[-1] != active.id:
            former = state.root(self._activated[-1]) if self._activated else None
            self._activated += [*(lineage(former).given if former else ()), active.id]  # its chain takes places, too
        within_reach = {each.id for each in linked_roots(state, at) if each.id in self._activated}
        self._bundles = {key: each for key, each in self._bundles.items() if each.active in within_reach}
        key = (active.id, *self._listed)
        if key in self._bundles:
            return
        bundle = self._bundles[key] = _Bundle(active.id, tuple(root.pem for root in state.roots))
        latest = max((leaf.not_before for leaf in self._leaves), default=0)
        self._leaves = [leaf for leaf in self._leaves if leaf.not_after > latest and leaf.root_id in self._listed]
        for leaf in self._leaves:
            self._check(leaf, bundle, max(leaf.not_before + _BACKDATED, min(latest, leaf.not_after)))

    def reset(self, index: int) -> None:
        """Note a restore or a withdrawal: clients fetch the roots and their leaves again."""
        self._reset, self._leaves = index, []
        self.drop_former()

    def drop_former(self) -> None:
        """Note that new leaves need not verify under former bundles."""
        self._bundles = {}
        self._activated.clear()

    def _rotated_alone(self, state: CAState, active: str) -> bool:
        """Whether the active root is new and was made without cross-signing."""
        rotated = bool(self._activated) and self._activated[-1] != active
        configuration = state.configuration
        return rotated and configuration is not None and configuration.stored.force_without_cross_signing

    def issued(self, leaf: IssuedLeaf) -> None:
        """Check a leaf that a client received."""
        if leaf.index <= self._reset:
            return  # it was under way at the restore or withdrawal
        self._leaves.append(leaf)
        self._check_whole(leaf, leaf.not_before + _BACKDATED)
        for bundle in reversed(self._bundles.values()):
            self._check(leaf, bundle, leaf.not_before + _BACKDATED)

    def _check_whole(self, leaf: IssuedLeaf, at: int) -> None:
        if reason := verify_whole_chain(split_chain(leaf.chain_pem), self._present, datetime.fromtimestamp(at, UTC)):
            self._fail(f"the chain of a leaf of {leaf.service} is not one path to a listed root: {reason}")

    def _check(self, leaf: IssuedLeaf, bundle: _Bundle, at: int) -> None:
        own, *travelling = split_chain(leaf.chain_pem)
        # All leaves of an issuer share the certificates above them, so only new paths are verified.
        way = (leaf.root_id, tuple(travelling), bundle)
        if leaf.serial in self._seen and way in self._ways:
            return
        self._seen.add(leaf.serial)
        self._ways.add(way)
        reason = verify_chain(own, travelling, bundle.pems, datetime.fromtimestamp(at, UTC))
        if reason is not None:
            self._fail(f"a leaf of {leaf.service} does not verify under a bundle in use: {reason}")
