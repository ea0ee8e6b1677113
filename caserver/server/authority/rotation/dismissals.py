"""Dismisses holders that are gone for good, on the leader. Nothing waits for them until they call again."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from functools import partial

from caserver.common.environment import Clock, epoch_seconds
from caserver.common.holder_names import short_name
from caserver.common.text.quoting import first_few, printable
from caserver.errors import Conflict, NotFound
from caserver.remedies import outside
from caserver.server.authority.writes import Attempt, Write
from caserver.server.holders.census import Census, TakeCensus
from caserver.server.holders.evidence import finding_of
from caserver.server.holders.exemptions import exemption_of, out_of_contact
from caserver.server.holders.findings import Group, in_order
from caserver.server.holders.holding import Holding, Process
from caserver.server.holders.identity import SIGNER_OF, Holder, short_id
from caserver.server.holders.reasons import Reason
from caserver.server.holders.remedies import refusal_of
from caserver.server.holders.reported import secret_of
from caserver.server.operations.revocation import DismissHolders, HoldersDismissed
from caserver.server.state.stored.model import CAState
from caserver.server.state.stored.revocation_commands import DismissProcesses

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
        meant = _vanished(census) if request.name is None else _named(state, census, request.name)
        exemption = exemption_of([process for _, process in meant], self._clock.now().timestamp())
        ids = set(exemption.ids)
        # One agent serves several services, and is dismissed with all of them.
        chosen = [each for each in out_of_contact([*census.holdings, *census.nameless]) if each[1].id in ids]
        findings = {
            (holding.service, holding.holder): (holding.holder, finding_of(holding, process, Reason.AWAY))
            for holding, process in chosen
        }
        index: int = state.index
        if chosen and not request.dry_run:
            until = max(
                max(holding.leaf.not_after, (process.report or holding.leaf).not_after) for holding, process in chosen
            )
            title = "the vanished machines" if request.name is None else _audited(*meant[0])
            command = DismissProcesses(attempt.caller.request_id, epoch_seconds(self._clock), title, exemption, until)
            index = await attempt.commit_once(command)
        return HoldersDismissed(Group.of(in_order(findings.values())), index)


def _audited(holding: Holding, process: Process) -> str:
    is_signer = holding.holder.keeps_secrets and not process.retired
    return (SIGNER_OF if is_signer else "") + printable(holding.name[:_SHOWN_MAX])


def _vanished(census: Census) -> list[tuple[Holding, Process]]:
    found = out_of_contact(census.holdings)
    return [(holding, process) for holding, process in found if finding_of(holding, process, Reason.AWAY).is_vanished]


def _named(state: CAState, census: Census, name: str) -> list[tuple[Holding, Process]]:
    """Return the processes of one holder that are not connected; none if they are gone already."""
    shown = printable(name[:_SHOWN_MAX])
    present = [*census.holdings, *census.nameless]
    known = [*present, *census.gone]
    secrets = [holding for holding in known if holding.holder.keeps_secrets and name.startswith(SIGNER_OF)]
    of_signer = _meant(state, secrets, name.removeprefix(SIGNER_OF))
    meant = of_signer or _meant(state, known, name)
    if not meant:
        raise NotFound(f'no holder of a valid leaf is called "{shown}"').with_remedy(
            outside("give an ID that `caserver holders` shows")
        )
    if (
        len({(holding.holder.host_id or holding.name) for holding in meant}) > 1
    ):  # each token of a signer shows its Secrets
        choices = sorted({f"{short_id(holding.name, holding.host_id)} for {_title(holding)}" for holding in meant})
        raise Conflict(f'"{shown}" fits several holders, so nothing has changed; give one ID: {first_few(choices)}')
    holder = meant[0].holder
    if holder.keeps_secrets:
        if not (of_signer or name in _spellings(holder.text) | _parts(holder)):
            return _retired(present, meant, shown)
        meant = _kept_by_signer(known, meant)
    chosen = set(map(id, meant))
    found = [*out_of_contact(holding for holding in present if id(holding) in chosen)]
    if not found and chosen.isdisjoint(map(id, census.gone)):
        raise Conflict(
            f'"{shown}" is connected, or is a pod, so nothing has changed. Stop it, and repeat the command after a minute'
        )
    return found


def _retired(present: Sequence[Holding], secrets: Sequence[Holding], shown: str) -> list[tuple[Holding, Process]]:
    """Return the processes of a Secret that its signer no longer keeps.

    Any other Secret shares the process of its signer. Its dismissal would end a revocation before the other Secrets have changed.
    """
    chosen = set(map(id, secrets))
    left = [holding for holding in present if id(holding) in chosen]
    found = [(holding, process) for holding, process in out_of_contact(left) if process.retired is Reason.REMOVED]
    if left and not found:
        process = left[0].processes[0]  # that of the latest report
        is_abandoned = (secret := secret_of(process.report)) and secret.is_abandoned
        problem, remedy = refusal_of(finding_of(left[0], process, Reason.REMOVED if is_abandoned else Reason.AWAY))
        raise Conflict(f'"{shown}" {problem}, so nothing has changed').with_remedy(remedy)
    return found


def _kept_by_signer(known: Sequence[Holding], secrets: Sequence[Holding]) -> list[Holding]:
    """Return the Secrets that the signer of these has not retired."""

    def signers(holding: Holding, processes: Iterable[Process]) -> set[tuple[Holder, str]]:
        return {(holding.holder, process.report.reporter if process.report else "") for process in processes}

    wanted = {signer for holding in secrets for signer in signers(holding, holding.processes)}
    return [holding for holding in known if not wanted.isdisjoint(signers(holding, holding.serving))]


def _meant(state: CAState, holdings: Sequence[Holding], name: str) -> list[Holding]:
    """Return the holders that a text names. A whole name wins over a part, so the host web is not the service web."""
    host_ids = {name.lower(), *(host.id for host in state.acl.hosts_named(name))} - {""}

    def is_whole_name(holding: Holding) -> bool:
        return name in _spellings(holding.name) or holding.holder.host_id in host_ids

    def is_printed(holding: Holding) -> bool:
        return name == short_id(holding.name, holding.host_id) or name in _spellings(_title(holding))

    def is_part(holding: Holding) -> bool:
        return name == holding.service or name in _parts(holding.holder)

    return next(filter(None, ([*filter(fits, holdings)] for fits in (is_whole_name, is_printed, is_part))), [])


def _parts(holder: Holder) -> set[str]:
    return {holder.place, *_spellings(holder.account), *_spellings(holder.owner.text)}


def _spellings(name: str) -> set[str]:
    return {name, printable(name), printable(short_name(name))}


def _title(holding: Holding) -> str:
    return f"{holding.service} on {holding.name}"
