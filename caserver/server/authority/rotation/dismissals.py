"""Dismisses holders that are gone for good, on the leader. Nothing waits for them until they call again."""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial

from caserver.common.environment import Clock, epoch_seconds
from caserver.common.text.quoting import printable
from caserver.errors import Conflict, NotFound
from caserver.remedies import Remedy, outside, run
from caserver.server.authority.writes import Attempt, Write
from caserver.server.holders.census import Census, TakeCensus
from caserver.server.holders.evidence import finding_of
from caserver.server.holders.exemptions import exemption_of, out_of_contact
from caserver.server.holders.findings import Group, in_order
from caserver.server.holders.holding import Holding, Process
from caserver.server.holders.reasons import Reason
from caserver.server.operations.revocation import DismissHolders, HoldersDismissed
from caserver.server.state.stored.model import CAState
from caserver.server.state.stored.revocation_commands import DismissProcesses
from caserver.server.state.views.hosts import find_host

_SHOWN_MAX = 200  # characters of a name


class Dismissals:
    """Handles ``DismissHolders``."""

    def __init__(self, *, census: TakeCensus, clock: Clock) -> None:
        self._census = census
        self._clock = clock

    async def dismiss(self, write: Write, request: DismissHolders) -> HoldersDismissed:
        """Dismiss the holders; NotFound for an unknown name, Conflict for a holder that is connected."""
        return await write.once(
            partial(self._dismiss, request), repeated=lambda _state, record: HoldersDismissed(Group(), record.index)
        )

    async def _dismiss(self, request: DismissHolders, attempt: Attempt) -> HoldersDismissed:
        state = attempt.state
        census = await self._census(state, always=True)
        chosen = _vanished(census) if request.name is None else _named(state, census, request.name)
        exemption = exemption_of([process for _, process in chosen], self._clock.now().timestamp())
        ids = set(exemption.ids)
        findings = {
            (holding.service, holding.holder): (holding.holder, finding_of(holding, process, Reason.AWAY))
            for holding, process in chosen
            if process.id in ids
        }
        index: int = state.index
        if chosen and not request.dry_run:
            until = max(
                max(holding.leaf.not_after, (process.report or holding.leaf).not_after) for holding, process in chosen
            )
            title = "the vanished machines" if request.name is None else printable(chosen[0][0].name[:_SHOWN_MAX])
            command = DismissProcesses(attempt.caller.request_id, epoch_seconds(self._clock), title, exemption, until)
            index = await attempt.commit_once(command)
        return HoldersDismissed(Group.of(in_order(findings.values())), index)


def _vanished(census: Census) -> list[tuple[Holding, Process]]:
    found = out_of_contact(census.holdings)
    return [(holding, process) for holding, process in found if finding_of(holding, process, Reason.AWAY).is_vanished]


def _named(state: CAState, census: Census, name: str) -> list[tuple[Holding, Process]]:
    """Return the processes of one holder that are not connected; none if they are gone already."""
    shown = printable(name[:_SHOWN_MAX])
    present = [*census.holdings, *census.nameless]
    known = [*present, *census.gone]
    holders = {holding.holder for holding in known if name in {holding.name, printable(holding.name)}}
    if len(holders) > 1 and any(holder.host_id for holder in holders):  # each token of a signer shows its Secrets
        raise Conflict(
            f'several hosts are called "{shown}", so nothing has changed; give the ID that `caserver hosts` shows'
        )
    if not holders:  # a host that a restore has lost is known only by its ID
        host_id = find_host(state.acl, name).id if state.acl.hosts_named(name) else name.lower()
        holders = {holding.holder for holding in known if host_id and holding.holder.host_id == host_id}
    if not holders:
        raise NotFound(f'no holder of a valid leaf is called "{shown}"').with_remedy(_whole_name(present, name))
    found = [*out_of_contact(holding for holding in present if holding.holder in holders)]
    if not found and holders.isdisjoint(holding.holder for holding in census.gone):
        raise Conflict(
            f'"{shown}" is connected, or is a pod, so nothing has changed. Stop it, and repeat the command after a minute'
        )
    return found


def _whole_name(holdings: Iterable[Holding], part: str) -> Remedy:
    """Offer the only absent holder whose name or service has this part. A part alone never dismisses a holder."""
    names = {
        printable(holding.name)
        for holding, _ in out_of_contact(holdings)
        if part in f"{holding.service} on {printable(holding.name)}"
    }
    remedy = outside("give a whole name that `caserver holders` shows")
    return remedy.otherwise(run("holders dismiss", *names), "if you mean this one") if len(names) == 1 else remedy
