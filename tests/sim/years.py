"""Years of a CA that rotates its root by itself, in virtual time.

The real authority runs on a clock that moves by about a day. Each day a service gets a leaf before the maintenance, and
another one if the root was replaced. In the end each leaf is verified under each bundle that a client could still have, at
every instant at which a certificate between them ends. So there is no gap between the days. While a bundle is served,
the whole chain must also be one path to it.
"""

from __future__ import annotations

import random
from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime

from caserver.errors import ProviderUnavailable
from caserver.pki.certificates import describe
from caserver.server.authority.upkeep.forecast import fails_at
from caserver.server.operations.ca import IssuedLeaf
from caserver.server.state.machine.ledger import BACKDATED
from tests.testkit.doubles.fakes import FakeLog, ManualClock
from tests.testkit.judges.faults import degraded
from tests.testkit.judges.paths import verify_chain, verify_whole_chain
from tests.testkit.rigs.nodes import DAY, Node, build_node, initial_configuration, running, split_chain

_FAILS_ON = 0.02  # share of the days on which the provider begins to fail
_FAILS_MAX = 20  # days


@dataclass
class Bundle:
    """A trust bundle, and when it was served; epoch seconds."""

    pems: tuple[str, ...]
    begin: int
    end: int = 1 << 40


class WatchedLog(FakeLog):
    """Notes every bundle that was served, even for a moment."""

    def __init__(self, clock: ManualClock) -> None:
        super().__init__()
        self._clock = clock
        self.bundles: list[Bundle] = []

    def notify(self) -> None:
        super().notify()
        pems, now = tuple(root.pem for root in self.state.roots), int(self._clock.now().timestamp())
        if not pems or (self.bundles and self.bundles[-1].pems == pems):
            return
        if self.bundles:
            self.bundles[-1].end = now
        self.bundles.append(Bundle(pems, now))


@dataclass
class Life:
    """Counts and faults of a simulated CA."""

    days: int = 0
    rotations: int = 0
    days_overdue: int = 0  # because the provider failed
    handshakes: int = 0
    faults: list[str] = field(default_factory=list)


async def live(years: int, config: Mapping[str, object], *, seed: int = 1) -> Life:
    """Run a CA with ``AutoRotate`` for years; its provider fails now and then."""
    chance, clock, life = random.Random(seed), ManualClock(), Life()
    log, leaves, failing_until = WatchedLog(clock), list[IssuedLeaf](), 0
    async with running(build_node(log, clock=clock, initial=initial_configuration(auto_rotate=True, **config))) as node:
        await clock.advance(DAY)  # the clock must be watched before anything is removed
        for day in range(1, 365 * years):
            if chance.random() < _FAILS_ON:
                failing_until = day + chance.randint(1, _FAILS_MAX)
            node.control.failures = {"prepare": ProviderUnavailable("simulated")} if day < failing_until else {}
            clock.jump((day + chance.uniform(0.0, 0.9)) * DAY - clock.elapsed)
            leaves += await node.sign("web")
            if await _maintain(node, life, failing=day < failing_until):
                leaves += await node.sign("web")
            life.days += 1
        configuration = node.state.configuration
    assert configuration is not None
    for leaf in leaves:
        _check(leaf, log.bundles, configuration.stored.effective.leaf_ttl, life)
    return life


async def _maintain(node: Node, life: Life, *, failing: bool) -> bool:
    """Let maintenance run, and compare it with the forecast; return whether the root was replaced."""
    before, now = node.state.active_root, int(node.clock.now().timestamp())
    assert before is not None
    (expected,) = (each for each in node.authority.expiries if each.subject == f"Root {before.id[:11]}")
    epoch, is_due = node.state.ca_epoch, expected.act_at <= now
    await node.clock.advance(0)
    rotated, overdue = node.state.ca_epoch != epoch, is_due and failing
    life.rotations += rotated
    life.days_overdue += overdue
    if rotated != (is_due and not failing):
        life.faults.append(f"day {life.days}: rotated={rotated}, but the forecast was {expected}")
    fails, faults = fails_at(node.authority.expiries), degraded(node.authority)
    if (fails is not None, "RotationFailed" in faults) != (overdue, overdue):
        life.faults.append(f"day {life.days}: overdue={overdue}, but the forecast is a failure at {fails}, {faults}")
    return rotated


def _check(leaf: IssuedLeaf, bundles: list[Bundle], leaf_ttl: int, life: Life) -> None:
    """Verify a leaf under each bundle that a client could have while the leaf lives."""
    own, *chain = split_chain(leaf.chain_pem)
    for bundle in bundles:
        begin, end = max(leaf.not_before + BACKDATED, bundle.begin), min(leaf.not_after, bundle.end + leaf_ttl)
        if begin > end:
            continue
        ends = [describe(pem).not_after + 1 for pem in (*chain, *bundle.pems)]
        for at in (begin, *(each for each in ends if begin < each < end), end):
            life.handshakes += 1
            reason = verify_chain(own, chain, bundle.pems, datetime.fromtimestamp(at, UTC))
            if at <= bundle.end:
                reason = reason or verify_whole_chain([own, *chain], bundle.pems, datetime.fromtimestamp(at, UTC))
            if reason is not None:
                life.faults.append(
                    f"the leaf {leaf.serial} does not verify under the bundle of {bundle.begin}: {reason}"
                )
