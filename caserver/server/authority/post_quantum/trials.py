"""Leads a change of algorithms through its trial, on the leader.

The change is decided twice. The first decision finds that it needs a trial. The leader then announces the trial and waits for
the reports, while other changes, such as a revocation, can go on. The second decision has the result. It needs a repetition of
the request, which only a client that still waits causes (``api.consent``). A new leader begins again, because a trial changes
nothing.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial

import structlog
from msgspec import Struct

from caserver.common.environment import Clock, Entropy, epoch_seconds
from caserver.common.note_codes import NoteCode
from caserver.common.notes import Note
from caserver.common.text.quoting import first_few
from caserver.errors import CaserverError, CommitUnknown, Conflict, InvalidConfig, InvalidRequest, NotLeader, TrialEnded
from caserver.pki.effect_report import TAG_LENGTH
from caserver.pki.post_quantum.parameters import SETS, library_remedy
from caserver.pki.post_quantum.trial import Trial
from caserver.server.acl.permissions import Caller
from caserver.server.authority.post_quantum import findings
from caserver.server.authority.post_quantum.chains import TrialChains
from caserver.server.authority.post_quantum.libraries import Libraries
from caserver.server.authority.post_quantum.rules import (
    Question,
    question_of,
    require_no_partner,
    require_triable,
)
from caserver.server.authority.writes import Attempt, Write
from caserver.server.holders.census import Census, TakeCensus
from caserver.server.operations.post_quantum import MakeTrial, ReadTrial, TrialRead, TrialResult
from caserver.server.operations.table import Handlers
from caserver.server.replication.log import Log, submit
from caserver.server.state.stored.commands import SetTrial
from caserver.server.state.stored.model import CAState
from caserver.server.state.views.algorithms import Algorithms
from caserver.server.state.views.partner_views import NO_BUNDLE_FORM

QUIET, LONGEST = 15.0, 45.0  # seconds of waiting: after the last answer, and in all; clients wait for 60
_LOOK_EVERY, _RESULT_LASTS = 0.5, 10.0  # seconds


_log = structlog.get_logger("caserver.authority.trials")


class Tried(Struct, frozen=True):
    """A finished trial."""

    question: Question
    epoch: int  # of the root that has signed its chains
    result: TrialResult
    request_id: str
    ended_at: float  # monotonic


class _TrialNeeded(Exception):
    """Ends the first decision. A change that the leader makes by itself keeps the algorithms, so it never meets this."""

    def __init__(self, question: Question) -> None:
        self.question = question


class Trials:
    """Runs one trial at a time."""

    def __init__(
        self, log: Log, *, chains: TrialChains, libraries: Libraries, census: TakeCensus, clock: Clock, entropy: Entropy
    ) -> None:
        self._log = log
        self._chains = chains
        self._libraries = libraries
        self._census = census
        self._clock = clock
        self._entropy = entropy
        self._turn = asyncio.Lock()
        self._open: Trial | None = None
        self._ended: Tried | None = None
        self.handlers: Handlers = {ReadTrial: self._read, MakeTrial: self._make}

    async def around[T](self, write: Write, change: Callable[[Tried | None], Awaitable[T]]) -> T:
        """Return the result of ``change``, which passes its argument to ``result_for``; TrialEnded after a trial."""
        try:
            return await change(self._recent_result(write.caller.request_id))
        except _TrialNeeded as needed:
            question = needed.question
        if self._turn.locked():
            raise Conflict("another trial of ML-DSA chains is in progress; try again in a minute")
        async with self._turn:
            self._ended = await self._run(write, question)
        raise TrialEnded("nothing was changed, because the result of the trial was lost; repeat the command")

    def _recent_result(self, request_id: str) -> Tried | None:
        """Return the trial that has just ended for this request.

        Each retry gets it, too. A new trial would end with "nothing was changed" while the former attempt makes the change.
        """
        tried = self._ended
        if tried is None or tried.request_id != request_id:
            return None
        return tried if self._clock.monotonic() < tried.ended_at + _RESULT_LASTS else None

    async def result_for(self, state: CAState, after: Algorithms, tried: Tried | None) -> TrialResult | None:
        """Return the result of the trial that a change to these algorithms needs; None if it needs none.

        InvalidConfig if a server or a partner cannot follow. The first root of a cluster has no mesh to ask.
        """
        if (question := question_of(Algorithms.of(state), after)) is None:
            return None
        require_no_partner(state)
        await self._libraries.require_mldsa()
        if not state.roots:
            return None
        require_triable(state)
        if tried is None:
            raise _TrialNeeded(question)
        if (tried.question, tried.epoch) != (question, state.ca_epoch):
            raise Conflict("the CA has changed during the trial; repeat the command")
        return tried.result

    def proof_warnings(self, state: CAState) -> tuple[Note, ...]:
        """Warn if this server came after the change to ML-DSA, and cannot prove its chains. That never stops a rotation."""
        if not state.has_mldsa_root or (own := self._libraries.own()).has_mldsa:
            return ()
        node = self._log.leadership.node
        return (
            Note(
                NoteCode.PROOF_WITHOUT_HANDSHAKES,
                f"{node} has {own.version}, so it checks ML-DSA chains without TLS handshakes; {library_remedy(own.version)}",
                server=node,
                library=own.version,
            ),
        )

    async def _run(self, write: Write, question: Question) -> Tried:
        trial_id = self._entropy.bytes(TAG_LENGTH // 2).hex()
        try:
            epoch = await write.each_time(partial(self._begin, question, trial_id))
            census = await self._answers(trial_id)
        finally:
            self._open = None
            if self._log.state.trial == trial_id:
                with suppress(CaserverError):  # a trial that stays open costs each new holder one request
                    await submit(self._log, SetTrial(epoch_seconds(self._clock), trial_id, is_open=False))
        _require_no_endpoint(census)
        result = findings.result_of(self._log.state, census, question, trial_id, epoch_seconds(self._clock))
        counts = {name: len(getattr(result, name)) for name in ("accepting", "refusing", "unchecked")}
        _log.info("trial of ML-DSA chains ended", root=question.root, leaves=question.leaves, **counts)
        return Tried(question, epoch, result, write.caller.request_id, self._clock.monotonic())

    async def _begin(self, question: Question, trial_id: str, attempt: Attempt) -> int:
        self._open = await self._chains.make(attempt.state, question)
        try:
            await attempt.commit(SetTrial(epoch_seconds(self._clock), trial_id, is_open=True))
        except CommitUnknown as exc:  # the change itself has not begun, so the caller can repeat it
            raise NotLeader(f"the trial did not begin: {exc.detail}") from None
        return attempt.state.ca_epoch

    async def _answers(self, trial_id: str) -> Census:
        """Wait while answers come in, and return the holders."""
        began = heard_at = self._clock.monotonic()
        answers = 0
        while True:
            census = await self._census(self._log.state, always=True)
            if not self._log.leadership.is_leader:
                raise NotLeader("this server stopped leading during the trial")
            found, now = findings.progress(census, trial_id), self._clock.monotonic()
            if found.answers != answers:
                answers, heard_at = found.answers, now
            if found.is_complete or now >= min(heard_at + QUIET, began + LONGEST):
                return census
            await self._clock.sleep(_LOOK_EVERY)

    async def _read(self, _caller: Caller, _request: ReadTrial) -> TrialRead:
        return TrialRead(self._open)

    async def _make(self, caller: Caller, request: MakeTrial) -> TrialRead:
        for name in filter(None, (request.root or "(empty)", request.leaf)):
            if name not in SETS:
                raise InvalidRequest(f'"{name[:40]}" is no parameter set of ML-DSA; use {", ".join(SETS)}')
        question = Question(request.root, (request.leaf,) if request.leaf else ())
        await self._log.barrier()  # a former leader signs nothing
        trial = await self._chains.make(self._log.state, question)
        _log.info("made expired ML-DSA chains for a trial", source=caller.source, root=question.root)
        return TrialRead(trial)


def _require_no_endpoint(census: Census) -> None:
    if services := findings.bundle_endpoints(census):
        raise InvalidConfig(
            f"{NO_BUNDLE_FORM}, so the readers of these bundle endpoints would lose trust: {first_few(services)}; keep "
            "an EC or RSA root, or remove bundle_endpoint from the settings of their agents"
        )
