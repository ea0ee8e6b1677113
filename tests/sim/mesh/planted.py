"""Bugs that the simulator of the mesh must find. Release 0.2.0 had the first five."""

from __future__ import annotations

from functools import partial
from types import SimpleNamespace

from cryptography.hazmat.primitives.serialization import load_pem_private_key
from msgspec.structs import replace

from caserver.client.feed import Feed
from caserver.client.model.answer import Shown
from caserver.client.model.clocks import SKEW
from caserver.client.model.roots import Listed
from caserver.client.model.step import Granted, step
from caserver.environment import epoch_seconds
from caserver.state.commands import PruneRoots
from caserver.state.lifecycle import may_prune
from tests.sim.mesh.world import Parts


def _keeps_its_plan(memory, event, now):
    """The next order stays at the same time of the servers, also when their clock goes back."""
    back = -memory.clock.jump(event.time, now) if isinstance(event, Shown) and memory.shown else 0
    memory = step(memory, event, now)
    if back <= SKEW:
        return memory
    services = {name: replace(each, order_from=now.monotonic + back) for name, each in memory.services.items()}
    return step(replace(memory, services=services), None, now)


def _takes_any_leaf(memory, event, now):
    memory = step(memory, event, now)
    services = {name: replace(each, used=each.newest, waiting=None) for name, each in memory.services.items()}
    return step(replace(memory, services=services), None, now)


def _keeps_whole_chains(memory, event, now):
    memory = step(memory, event, now)
    leaves = {name: each.used.issued for name, each in memory.services.items() if each.used}
    return replace(memory, identities=replace(memory.identities, leaves=leaves))


def _forgets_withdrawals(memory, event, now):
    memory = step(memory, event, now)
    return replace(memory, ca=memory.ca and replace(memory.ca, records=memory.ca.having(Listed)))


def _ignores_grants(memory, event, now):
    return step(memory, replace(event, revisions={}) if isinstance(event, Granted) else event, now)


def _with_the_present_key(host, entropy):
    file = host.disk / "state" / "host.key"

    def private_key(kind, bits):
        return load_pem_private_key(file.read_bytes(), None) if file.exists() else entropy.private_key(kind, bits)

    return SimpleNamespace(bytes=entropy.bytes, uniform=entropy.uniform, private_key=private_key)


async def _prune_after_two_leaf_lifetimes(log, clock):
    while True:
        await clock.sleep(600)
        now = epoch_seconds(clock)
        if roots := tuple(each.id for each in log.state.roots if may_prune(each, now)):
            await log.propose(PruneRoots(at=now, expect_epoch=log.state.ca_epoch, root_ids=roots))


PLANTED = {
    "a plan by a wrong clock stays": Parts(feed=partial(Feed, step=_keeps_its_plan)),
    "a leaf from the future is used": Parts(feed=partial(Feed, step=_takes_any_leaf)),
    "a join keeps the key": Parts(entropy=_with_the_present_key),
    "the old root goes on day six": Parts(server_tasks=(_prune_after_two_leaf_lifetimes,)),
    "agents keep whole chains": Parts(feed=partial(Feed, step=_keeps_whole_chains)),
    "agents forget withdrawals": Parts(feed=partial(Feed, step=_forgets_withdrawals)),
    "agents ignore grants": Parts(feed=partial(Feed, step=_ignores_grants)),
}
