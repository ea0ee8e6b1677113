"""Finds the agents with a new token. Such an agent keeps the leaf that its former token has ordered. Pure."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable

from caserver.common.long_work import Steps
from caserver.pki.effect_report import PLACE_LENGTH
from caserver.server.holders.census import AT_ONCE
from caserver.server.holders.identity import Holder
from caserver.server.holders.reported import Reported


def heirs(
    reports: Iterable[Reported], with_leaves: Collection[tuple[str, Holder]], holder_of: Callable[[str], Holder]
) -> Steps[set[tuple[str, Holder]]]:
    """Return service and account of each agent that has also reported under an account with a leaf.

    Otherwise a revocation of the former token would not wait for that agent. A wrong match only adds a holder.
    """
    with_leaf, without = set[tuple[str, str]](), list[tuple[str, str, Holder]]()
    for done, report in enumerate(reports, 1):
        owner = holder_of(report.holder).owner
        place = report.reporter[:PLACE_LENGTH]  # the rest differs between a host and an agent with a token
        if not report.is_void:
            if (report.service, owner) in with_leaves:
                with_leaf.add((report.service, place))
            elif not owner.host_id:  # a join orders new leaves
                without.append((report.service, place, owner))
        if done % AT_ONCE == 0:
            yield
    return {(service, owner) for service, place, owner in without if (service, place) in with_leaf}
