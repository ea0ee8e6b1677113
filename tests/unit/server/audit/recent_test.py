"""Recent changes and refusals of a server."""

from __future__ import annotations

from msgspec import UNSET

from caserver.server.acl.permissions import Caller
from caserver.server.acl.refusals import Refusal
from caserver.server.audit.recent import KEPT, RecentEvents
from caserver.server.audit.summaries import Summary
from caserver.server.operations.cluster import AuditRead, ReadAudit, RecentEvent
from tests.testkit.doubles.fakes import ManualClock

WHO = {"accessor": "a-1", "address": "10.0.0.5:4711", "through": "ca2"}
REFUSAL = Refusal("a-2", "ca3 10.0.0.9:1", "SignLeaves", "service:write on web", "Permission denied")


async def latest(events: RecentEvents, limit: int = 10) -> tuple[RecentEvent, ...]:
    answer = await events.handlers[ReadAudit](Caller(), ReadAudit(limit))
    assert isinstance(answer, AuditRead)
    return answer.events


async def test_a_change_is_described_with_its_settings() -> None:
    events = RecentEvents(ManualClock(), server="ca1")
    changed = {"roots": [["a"], ["b", "a"]], "LeafCertTTL": ["72h", "24h"]}
    events.add_change(WHO, {"operation": "BeginChange", "request_id": "r"})
    events.add_change(WHO, {"operation": "ActivateRoot", "changed": changed})
    events.add_change({}, {"operation": "PruneRoots", "outcome": "unknown"})

    pruned, activated = sorted(await latest(events), key=lambda each: each.accessor)
    assert (activated.action, activated.accessor, activated.address) == (
        "Activate root: LeafCertTTL",
        "a-1",
        "10.0.0.5:4711",
    )
    assert (pruned.action, pruned.accessor, pruned.address) == ("Prune roots: outcome unknown", "", "")


async def test_a_denial_names_the_service() -> None:
    clock = ManualClock()
    events = RecentEvents(clock, server="ca1")
    for denied in (True, False):
        events.add_change(WHO, {"operation": "SetDenied", "service": "web", "denied": denied, "outcome": "unknown"})
        await clock.advance(1.0)

    assert [each.action for each in await latest(events)] == [
        "Allow service: web, outcome unknown",
        "Deny service: web, outcome unknown",
    ]


async def test_refusals_do_not_displace_changes() -> None:
    clock = ManualClock()
    events = RecentEvents(clock, server="ca1")
    events.add_change(WHO, {"operation": "TransferLeadership", "leader": "ca3"})
    await clock.advance(1.0)
    for _ in range(KEPT + 1):
        events.add_refusal(REFUSAL, 12)

    found = await latest(events, 2 * KEPT)
    assert len(found) == KEPT + 1
    assert (found[0].action, found[0].needs) == ("Sign leaves, 12 times", "service:write on web")
    assert found[-1].action == "Transfer leadership: to ca3"
    assert len(await latest(events, 3)) == 3


async def test_a_summary_is_sent_only_when_all_servers_can_read_it() -> None:
    level = 3
    events = RecentEvents(ManualClock(), server="ca1", level=lambda: level)
    events.add_change(WHO, {"operation": "DeleteHost"}, Summary("deleted host web-1"))
    assert [each.summary for each in await latest(events)] == [UNSET]

    level = 4
    assert [each.summary for each in await latest(events)] == ["deleted host web-1"]
