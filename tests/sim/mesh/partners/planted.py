"""Bugs of federation that the simulator must find."""

from __future__ import annotations

from functools import partial

from msgspec.structs import replace

from caserver.client.feed import Feed
from caserver.client.model.step import Fetched, step
from tests.sim.mesh.world import Parts


def _reading(change) -> Parts:
    """Return agents that change each answer with bundles before they use it."""

    def changed_step(memory, event, now):
        if isinstance(event, Fetched):
            event = replace(event, answer=change(event.answer, memory))
        return step(memory, event, now)

    return Parts(feed=partial(Feed, step=changed_step))


def _with_former_roots(answer, memory):
    held = tuple(der for each in memory.servers_ca.bundles.partners.values() for der in each.roots)
    partners = (replace(each, roots=each.roots + held, withdrawals={}) for each in answer.partners)
    return replace(answer, partners=tuple(partners))


def _without_removals(answer, _memory):
    return replace(answer, removed={})


def _with_former_keys(answer, memory):
    return replace(answer, jwt_keys=tuple(dict.fromkeys(answer.jwt_keys + memory.servers_ca.bundles.jwt_keys)))


PLANTED = {
    "agents keep the roots of a partner": _reading(_with_former_roots),
    "agents forget the removal of a partner": _reading(_without_removals),
    "agents keep JWT keys": _reading(_with_former_keys),
}
