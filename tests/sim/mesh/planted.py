"""Bugs that the simulator of the mesh must find. Release 0.2.0 had the first five, and 0.3.0 the first three of ``OF_REVOKE``."""

from __future__ import annotations

from functools import partial
from operator import itemgetter
from types import SimpleNamespace

from cryptography.hazmat.primitives.serialization import load_pem_private_key
from msgspec.structs import asdict, replace

from caserver.client.feed import Feed
from caserver.client.model.answer import RootsAnswer
from caserver.client.model.clocks import SKEW
from caserver.client.model.roots import Listed
from caserver.client.model.step import Granted, step
from caserver.client.reports import OwnReporter
from caserver.common.environment import epoch_seconds
from caserver.server.state.machine.expiry import may_prune
from caserver.server.state.stored.commands import IssueHeldLeaves, IssueLeaves, PruneRoots
from tests.sim.mesh.world import Parts


def _keeps_its_plan(memory, event, now):
    """The next order stays at the same time of the servers, also when their clock goes back."""
    back = -memory.clock.jump(event.time, now) if isinstance(event, RootsAnswer) and memory.last_answer else 0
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


def _reports_what_it_received(servers, *args, reporter, **options):
    return Feed(servers, *args, reporter=OwnReporter(servers), **options)


def _without_holders(command):
    if not isinstance(command, IssueHeldLeaves):
        return command
    return IssueLeaves(**{name: value for name, value in asdict(command).items() if name != "holders"})


def _reading(change):
    """Return a ``revoke`` that changes each answer before it uses it."""
    return Parts(revoke=lambda ask: lambda query: change(ask(query)))


def _done_at_the_withdrawal(answer):
    return answer | {"RootIDs": [], "Behind": []} if answer.get("Step") == "withdraw" else answer


def _waits_for_restarts(ask):
    due = 0

    def without_force_while_due(query):
        nonlocal due
        answer = ask({} if due else query)
        due = answer.get("DueSeconds")
        return answer | {"MayWithdraw": False, "ReissueSeconds": due} if due else answer

    return without_force_while_due


def _first_by_name(answer):
    return answer | {"Behind": sorted(answer["Behind"], key=itemgetter("Holder"), reverse=True)[:50]}


OF_REVOKE = {
    "agents report what they have received": Parts(feed=_reports_what_it_received),
    "servers forget holders at a restart": Parts(command=_without_holders),
    "revoke succeeds before the last confirmation": _reading(_done_at_the_withdrawal),
    "-force waits for a planned restart": Parts(revoke=_waits_for_restarts),
    "one caller fills the list of holders": _reading(_first_by_name),
}
PLANTED = {
    "a plan by a wrong clock stays": Parts(feed=partial(Feed, step=_keeps_its_plan)),
    "a leaf from the future is used": Parts(feed=partial(Feed, step=_takes_any_leaf)),
    "a join keeps the key": Parts(entropy=_with_the_present_key),
    "the old root goes on day six": Parts(server_tasks=(_prune_after_two_leaf_lifetimes,)),
    "agents keep whole chains": Parts(feed=partial(Feed, step=_keeps_whole_chains)),
    "agents forget withdrawals": Parts(feed=partial(Feed, step=_forgets_withdrawals)),
    "agents ignore grants": Parts(feed=partial(Feed, step=_ignores_grants)),
    **OF_REVOKE,
}
