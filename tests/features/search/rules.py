"""The rules of the search. Each function gives the faults that it finds, as sentences.

The main rule: no signal says OK while a program accepts the thief or refuses an honest peer, unless the signal names that
holder, or an operator has dismissed it.
"""

from contextlib import suppress
from dataclasses import dataclass

from caserver.errors import Conflict
from caserver.server.state.machine.revocation import is_unfinished, job_of
from tests.features.search import signals
from tests.features.search.cluster import CA
from tests.features.search.events import EVENTS
from tests.features.search.outline import outline

_ROUNDS = 5  # after a repair: one for each of the three steps, one for the end, and one to see it


@dataclass(frozen=True)
class Before:
    """The facts before an event."""

    state: object
    refusals: list
    step_began_at: float

    @classmethod
    def of(cls, world):
        return cls(world.state, world.refusals(), world.step_began_at)


def of_answer(world, answer):
    """Judge the answer to a request for a revocation, before any agent has reacted."""
    if answer:
        yield from _false_successes(signals.of_result(answer), _harms(world))
        yield from _wrong_course(world, answer)


def of_event(world, event, before):
    """Judge what an event has done, after the agents have reacted."""
    if event.may_step:
        yield from _early_steps(world, before)
    if event.may_step and not event.is_forced:
        yield from _cut_offs(world, before)
        yield from _early_end(world, before)


async def of_state(world):
    """Judge the present state."""
    faults = [*_broken_promises(world), *await _wrong_health(world)]
    seen = await signals.read_all(world)
    if world.state.revocation and (document := await world.cluster.revocation()):
        seen += signals.of_result(document)
        faults += _wrong_course(world, document)
        faults += _unnamed_stragglers(world, document)
    return [*faults, *_false_successes(seen, _harms(world)), *_false_alarms(world, seen)]


def _harms(world):
    """Return what goes wrong in the programs, each with the holders of which a signal must name one."""
    found = [(f"{one.name} and {peer.name} cannot connect", (one, peer)) for one, peer in world.refusals()]
    deceived = (holder for holder in world.in_service() if _accepts_thief(world, holder.loaded))
    found += [(f"{holder.name} accepts the thief", (holder,)) for holder in deceived]
    return [(harm, holders) for harm, holders in found if not any(holder.is_dismissed for holder in holders)]


def _accepts_thief(world, files):
    """Leave out what the servers admit: an unfinished revocation, and leaves that last below the root of a company."""
    if is_unfinished(world.state):
        return False
    admitted_until = world.state.revocation.valid_until if world.state.revocation else 0
    return any(leaf.expires_at > admitted_until for leaf in world.accepted_loot(files))


def _false_successes(seen, harms):
    for signal in seen:
        for harm, holders in harms:
            if not any(map(signal.shows, holders)):
                yield f"{signal.source} says OK, but {harm}"


def _false_alarms(world, seen):
    """Without this rule, a signal could keep the main rule by naming everybody."""
    for signal in seen if world.is_rested else ():
        for host in world.hosts:
            if host.is_healthy and signal.names(host):
                yield f"{signal.source} names {host.name}, which is healthy"


def _unnamed_stragglers(world, document):
    if not document["RootIDs"] or world.state.active_root.id in document["RootIDs"]:
        return
    for host in world.hosts:
        roots = set(host.loaded.root_ids)
        is_behind = world.state.active_root.id not in roots or roots & world.promises.withdrawn
        if is_behind and host.must_be_awaited and not signals.of_revocation(document).shows(host):
            yield f"the unfinished revocation does not name {host.name}, which is behind"


async def _wrong_health(world):
    codes = [problem["Code"] for problem in (await world.cluster.get("/v1/status/ready"))["Degraded"]]
    status = await world.cluster.get(f"{CA}/status")
    agree = ("RevocationUnfinished" in codes) == status["Revoking"] == is_unfinished(world.state)
    return [] if agree else ["the health or the status is wrong about the end of the revocation"]


def _broken_promises(world):
    if world.promises.bars_thief and world.loot != world.promises.revoked:
        yield "the revoked host gets a further leaf"
    if world.state.active_root.distrusted_at or any(map(world.state.root, world.promises.withdrawn)):
        yield "a removed root is back"
    if _accepts_thief(world, world.trust_bundle):
        yield "the trust bundle accepts the thief after the revocation"


def _wrong_course(world, document):
    if not document["RootIDs"]:  # hold and skips decide nothing any more
        return
    if document["OnHold"] != world.orders.is_held:
        yield "the revocation is on hold without a reason" if document["OnHold"] else "the revocation is not on hold"
    skipped = signals.named(document, "Skipped")
    for holder in world.holders:
        if any(holder.name in line for line in skipped) and not holder.is_skipped:
            yield f"{holder.name} is skipped, although it has failed, has called, or was not away at this -skip-away"


def _early_steps(world, before):
    if world.state.active_root.id != before.state.active_root.id:  # the rotation waits for nothing
        return
    has_stepped = world.state.roots_index != before.state.roots_index
    has_ended = is_unfinished(before.state) and not is_unfinished(world.state)
    if (has_stepped or has_ended) and world.orders.is_held:
        yield "the revocation takes a step on hold"
    needs_time = has_stepped or (has_ended and any(host.loads_unseen for host in world.hosts))
    if needs_time and world.step_began_at - before.step_began_at < world.orders.settle:
        yield "the revocation takes a step before the settle time"


def _cut_offs(world, before):
    for one, peer in world.refusals():
        if (one, peer) not in before.refusals and one.must_be_awaited and peer.must_be_awaited:
            yield f"without -force, the revocation separates {one.name} and {peer.name}"


def _early_end(world, before):
    """A host without the active root was cut off earlier, and nothing waits for it."""
    for host in world.hosts if is_unfinished(before.state) else ():
        is_awaited = host.must_be_awaited and world.state.active_root.id in host.loaded.root_ids
        if is_awaited and _accepts_thief(world, host.loaded):
            yield f"without -force, the revocation ends while {host.name} accepts the thief"


async def of_repair(world, tried):
    """Repair all holders, and expect the end of the revocation. This changes the world.

    Most repairs lead through the same states. ``tried`` has the outlines of those from which the end was tried already.
    """
    if not is_unfinished(world.state):
        return []
    for host in world.hosts:
        await host.repair()
    if world.orders.is_held:
        with suppress(Conflict):
            await EVENTS["-continue"].happen(world)
    way = set()
    for _ in range(_ROUNDS):
        await world.laptop.repair()
        await world.rest(world.orders.settle)
        if not is_unfinished(world.state) or (state := outline(world)) in tried:
            tried |= way
            return []
        way.add(state)
        await _go_on(world)
    return ["the revocation does not end after the repair"]


async def _go_on(world):
    """Only forgotten readers of a cache need ``-skip-away``, and only a request of release 0.4.0 a further command."""
    document = await world.cluster.revocation()
    if document is None or document["Fault"]:  # the root of a company has cross-signed a revoked root
        await EVENTS["revoke -all"].happen(world)
    elif world.may_lack_readers and any("unknown holders" in line for line in signals.named(document, "Blockers")):
        await EVENTS["-skip-away"].happen(world)
    else:
        await EVENTS["leader looks" if job_of(world.state) else "step by hand"].happen(world)
