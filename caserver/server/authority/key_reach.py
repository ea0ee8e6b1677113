"""Checks of a CA key in a device, on this server and on the others.

Every server tests the key of the active root with a signature, because each one may become the leader. A leader that cannot
sign hands over to a server that can. Without such a key, nothing runs.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import structlog

from caserver.common.awaiting import shielded, wait_at_most, within
from caserver.common.environment import Clock
from caserver.common.note_codes import NoteCode
from caserver.common.notes import Note
from caserver.errors import CaserverError, DeviceBusy, InvalidConfig, NotLeader, ProviderUnavailable
from caserver.health.faults import Fault
from caserver.server.acl.permissions import Caller
from caserver.server.authority.device_sharing import DeviceSharing
from caserver.server.operations.cluster import CheckKey, KeyChecked, ReadDeviceUse
from caserver.server.operations.request import PEER_TIMEOUT, Request
from caserver.server.operations.table import Handlers
from caserver.server.providers.ports import DeviceFailed, Providers
from caserver.server.raft.ports import Leadership
from caserver.server.replication.levels import common_level
from caserver.server.replication.log import Log
from caserver.server.state.stored.model import CAState
from caserver.server.state.views.held_keys import key_of
from caserver.server.state.views.lineage import lineage

CHECK_EVERY = 5.0  # seconds
_REPLICATION_PAUSES = (0.5, 1.0, 2.0, 4.0)  # seconds; a new key may need them to reach other devices
_SEARCH_PAUSE = 1.0  # seconds between two searches for another leader
_BUSY_WAIT = 1.0  # seconds for which a leaf waits here for a device that makes a key; then its server asks again
_REMEDY = "give every server the same token, or tokens that replicate their keys"

_log = structlog.get_logger("caserver.authority.key_reach")


def active_key(state: CAState) -> CheckKey | None:
    """Return the check of the key that signs leaves; None unless it is in a device."""
    root = state.active_root
    if root is None or not root.key_name:
        return None
    return CheckKey(root.key_name.provider, root.key_name.label, key_of(lineage(root).issuer))


def _occasion(state: CAState, leadership: Leadership) -> tuple[int, bool, bool]:
    return state.ca_epoch, leadership.is_leader, leadership.leader is None


class KeyReach:
    """Watches the device of this server, and asks the other servers about theirs."""

    def __init__(
        self,
        log: Log,
        *,
        providers: Providers,
        ask: Callable[[str, Request[Any]], Awaitable[Any]],
        transfer: Callable[[str], Awaitable[bool]],
        may_lead: Callable[[], bool],
        clock: Clock,
    ) -> None:
        """``ask`` sends a request to another server, and ``transfer`` gives it the leadership."""
        self._log = log
        self._providers = providers
        self._ask, self._transfer, self._may_lead = ask, transfer, may_lead
        self._clock = clock
        self._watched: CheckKey | None = None
        self._fault: Fault | None = None  # with the watched key
        self._searching = asyncio.Lock()
        self._search_at = 0.0  # monotonic
        shared = next((each.shared for each in providers.values() if each.shared is not None), None)
        self._sharing = DeviceSharing(log, shared, ask=ask, clock=clock)
        self.key_timeout = 0.0 if shared is None else shared.key_timeout  # seconds
        self._probe: asyncio.Task[Fault | None] | None = None  # a signature while the device makes a key
        self._trial: asyncio.Task[tuple[Note, ...]] | None = None
        self.handlers: Handlers = {CheckKey: self._answer, ReadDeviceUse: self._sharing.answer}

    @property
    def key_made_ago(self) -> float:
        """Seconds since this server was last making a key in its device; 0 while it does."""
        return self._sharing.key_made_ago

    @property
    def problem(self) -> str:
        """Why this server cannot sign with the key of the active root; empty if it can."""
        return "".join(fault.text for fault in self.faults)

    @property
    def faults(self) -> tuple[Fault, ...]:
        """``problem`` as a fault."""
        return (self._fault,) if self._fault and self._watched == active_key(self._log.state) else ()

    async def run(self) -> None:
        """Test the key of the active root, until cancelled."""
        while True:
            seen, check = _occasion(self._log.state, self._log.leadership), active_key(self._log.state)
            # Without a leader, nothing is signed, and the others may not hear of a wrong PIN.
            if check is None or self._log.leadership.leader is None:
                await self._log.changed(_occasion, seen)
                continue
            self._note(check, await self._tested(check))
            if self.problem:
                await self._hand_over(check)
            await wait_at_most(self._clock, CHECK_EVERY, self._log.changed(_occasion, seen))

    async def require_free_device(self) -> None:
        """Raise DeviceBusy if the device signs nothing while it makes a key. A leaf is dropped if it waits for long."""
        if (check := active_key(self._log.state)) is None:
            return
        if self._probe is None or self._probe.done():
            self._probe = asyncio.ensure_future(self._tested(check))
        try:
            await within(self._clock, _BUSY_WAIT, shielded(self._probe))
        except TimeoutError:
            raise self.busy("the device is making a key; try again") from None

    def busy(self, detail: str) -> NotLeader:
        """Return the error for a leaf that must wait for a new key. Release 0.3.0 would not ask again after DeviceBusy."""
        is_known = common_level(self._log.leadership) >= ReadDeviceUse.operation.level
        return DeviceBusy(detail) if is_known else NotLeader(detail)

    async def try_new_key(self, provider: str, key_type: str, bits: int, *, force: bool) -> tuple[Note, ...]:
        """Make a key, test it on all servers, and destroy it. Return the warnings that a rotation would have.

        The trial goes on if the caller is cancelled, because it must destroy its key.
        """
        while self._trial is not None and not self._trial.done():
            await asyncio.wait([self._trial])
        self._trial = asyncio.ensure_future(self._try_new_key(provider, key_type, bits, force=force))
        self._trial.add_done_callback(lambda task: task.cancelled() or task.exception())  # the caller may be gone
        return await shielded(self._trial)

    async def close(self) -> None:
        """End the work that has outlived its caller. A trial first destroys its key."""
        tasks = [each for each in (self._probe, self._trial) if each is not None]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def _try_new_key(self, provider: str, key_type: str, bits: int, *, force: bool) -> tuple[Note, ...]:
        if (device := self._providers[provider].device) is None:
            return ()
        async with device.trial(self._log.state.cluster_id or "", key_type, bits) as key:
            unable = await self.survey(CheckKey(provider, key.label, key.public_key), force=force)
        return (*key.warnings, *unable)

    async def transfer_leadership_if_key_fails(self, failure: CaserverError | None = None) -> None:
        """Raise NotLeader if this server cannot use the active key, and another one has taken over.

        ``failure`` is that of a signature with this key.
        """
        if failure is None and not self._fault:  # as before nearly every leaf
            return
        if (check := active_key(self._log.state)) is None:
            return
        if failure is not None:
            self._note(check, self._fault_of(failure))
        if (problem := self.problem) and await self._hand_over(check):
            raise NotLeader(problem)

    async def transfer_leadership_if_devices_fail(self, *providers: str) -> None:
        """Like ``transfer_leadership_if_key_fails``, for work that needs the devices of these providers; they are tested now."""
        active = active_key(self._log.state)
        for name in dict.fromkeys(providers):
            check = active if active and active.provider == name else CheckKey(name)
            if (fault := await self._tested(check)) and await self._hand_over(check):
                raise NotLeader(fault.text)

    async def survey(self, check: CheckKey, *, force: bool = False) -> tuple[Note, ...]:
        """Return a warning for each other server that cannot use a key; InvalidConfig if they are a majority.

        Such a majority could be left alone, and then sign nothing. If it cannot sign today either, nothing is lost.
        """
        names = sorted(self._log.leadership.peers)
        pauses = list(_REPLICATION_PAUSES if check.label else ())
        while True:
            answers = await asyncio.gather(*(self._asked(name, check, check.operation.timeout) for name in names))
            unable = [each for each in answers if each and each.problem]
            if force or 2 * len(unable) <= len(names) + 1 or not any(each.signs_today for each in unable):
                break
            if not pauses:
                lines = ("most servers could not sign:", *(each.problem for each in unable), _REMEDY)
                raise InvalidConfig("\n".join(lines))
            await self._clock.sleep(pauses.pop(0))
        unknown = (name for name, answer in zip(names, answers, strict=True) if answer is None)
        return (
            *(Note(NoteCode.SERVER_CANNOT_SIGN, answer.problem, reason=answer.problem) for answer in unable),
            *(
                Note(
                    NoteCode.DEVICE_UNCHECKED,
                    f"{name} did not answer whether it reaches the device; run `doctor` when it is back",
                    server=name,
                )
                for name in unknown
            ),
        )

    async def _answer(self, _caller: Caller, check: CheckKey) -> KeyChecked:
        # The latest result comes at once, also if the device hangs.
        fault = self._fault if check == self._watched == active_key(self._log.state) else await self._tested(check)
        return KeyChecked(fault.text if fault else "", signs_today=not self.problem, may_lead=self._may_lead())

    async def _tested(self, check: CheckKey) -> Fault | None:
        factory = self._providers.get(check.provider)
        try:
            if factory is not None and factory.device is not None:
                await factory.device.check(check.label, check.public_key)
        except ProviderUnavailable as exc:
            return self._fault_of(exc)
        return None

    def _fault_of(self, failure: CaserverError) -> Fault:
        problem = failure.problem if isinstance(failure, DeviceFailed) else failure.bare_detail
        return Fault("KeyUnreachable", f"{self._log.leadership.node} cannot sign: {problem}", failure.remedy)

    def _note(self, check: CheckKey, fault: Fault | None) -> None:
        if fault and fault != self._fault:
            _log.warning("this server cannot use the CA key", key=check.label, reason=fault.text)
        elif self._fault and not fault:
            _log.info("this server can use the CA key again", key=check.label)
        self._watched, self._fault = check, fault

    async def _hand_over(self, check: CheckKey) -> bool:
        """Return whether another server leads now. Only one that passes the check is chosen, so leadership does not circle."""
        async with self._searching:
            if self._log.leadership.is_leader and self._clock.monotonic() >= self._search_at:
                for name in sorted(self._log.leadership.peers):
                    answer = await self._asked(name, check, PEER_TIMEOUT)
                    if answer is not None and answer.may_lead and not answer.problem and await self._transfer(name):
                        _log.warning("transferred leadership, because this server cannot use the device", to=name)
                        return True
                self._search_at = self._clock.monotonic() + _SEARCH_PAUSE
            return not self._log.leadership.is_leader

    async def _asked(self, name: str, check: CheckKey, seconds: float) -> KeyChecked | None:
        if not self._log.leadership.peers.get(name):
            return None
        try:
            answer: KeyChecked = await within(self._clock, seconds, self._ask(name, check))
        except CaserverError, TimeoutError:
            return None
        return answer
