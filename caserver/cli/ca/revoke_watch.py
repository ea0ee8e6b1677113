"""``revoke`` from cluster level 5 on: the command starts the revocation, and watches how the leader finishes it."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from http import HTTPStatus
from typing import TYPE_CHECKING

from caserver.cli.ca.blockers import needs_operator
from caserver.cli.ca.command_lines import CONTINUE
from caserver.cli.ca.holder_wait import Wait
from caserver.cli.ca.holders import Progress, awaited_count, is_withdrawn
from caserver.cli.ca.revoke_calls import UNFINISHED, Send
from caserver.cli.ca.revoke_narrator import Narrator
from caserver.cli.ca.revoke_notes import removal
from caserver.cli.ca.revoke_request import finishing
from caserver.cli.calls.retries import persistently, status_of
from caserver.cli.frame.flags import CommandFailed
from caserver.cli.frame.own_flags import with_own_flags
from caserver.cli.printers.output import escaped, warning

if TYPE_CHECKING:
    from caserver.common.answers.revocation import RevocationStatus

_FORCED = {"force": "true", "step": "withdraw"}  # the leader takes whichever step force allows now


class Watch:
    """Watches a revocation until it ends, is blocked or is put on hold."""

    def __init__(
        self,
        send: Send,
        read: Callable[[], RevocationStatus],
        pause: Callable[[float], None],
        narrator: Narrator,
        *,
        force: bool,
        settle: float | None,
    ) -> None:
        """``send`` makes one write, ``read`` gets the revocation, and ``pause`` waits for seconds.

        All attempts of the write with ``finish`` need one idempotency key, because a new request skips holders anew.
        """
        self._send = send
        self._read = read
        self._pause = pause
        self._force = force
        self._settle = settle
        self._narrator = narrator
        self._unknown = ""  # holders that force has passed; after the withdrawal, the servers know nothing of them
        self.has_begun = False  # the leader has accepted the revocation

    def finish(self, query: Mapping[str, str]) -> RevocationStatus:
        """Return the last report, with the warnings of all. It has ``RootIDs`` if the revocation is unfinished."""
        begin = partial(self._send, finishing(query, self._settle))
        report = persistently(begin, self._pause, UNFINISHED)
        self.has_begun = True
        self._narrator.note(report, is_first=True)
        wait = self._wait_for(report)
        while _goes_on(report) and (
            self._force or not (wait.has_stalled or _needs_only_files(report) or needs_operator(report))
        ):
            self._narrator.advise(report)
            wait.pause(Progress.of_revocation(report))
            before = report
            report = persistently(self._look, self._pause, _if_lost())
            self._note(before, report)
            if _stage(report) == _stage(before):
                wait.note(Progress.of_revocation(report), is_patient=True)
            else:
                wait = self._wait_for(report)
        if _goes_on(report):
            report = self._give_up(report)
        return self._narrator.result({**report, "Unknown": report["Unknown"] or self._unknown})

    def _give_up(self, report: RevocationStatus) -> RevocationStatus:
        """Tell the leader that the command ends, and may be repeated. Return the last report."""
        if report["Undelivered"] and is_withdrawn(report):
            # The operator is about to see the request for a new file, so the next -delivered is no repetition.
            persistently(partial(self._send, finishing({}, None)), self._pause, _if_lost())
        with suppress(CommandFailed):  # the operator needs the blockers; at worst, a repetition revokes again
            last = persistently(partial(self._send, {"blocked": "true"}), self._pause, _if_lost())
            if not last["RootIDs"]:
                self._note(report, last)
                return last
        return report

    def _look(self) -> RevocationStatus:
        if not self._force:
            return self._read()
        try:
            return self._send(_FORCED)
        except CommandFailed as exc:
            if status_of(exc) == HTTPStatus.CONFLICT and (report := self._read())["OnHold"]:
                return report
            raise

    def _wait_for(self, report: RevocationStatus) -> Wait:
        return Wait(Progress.of_revocation(report), self._pause, self._narrator.waits)

    def _note(self, before: RevocationStatus, report: RevocationStatus) -> None:
        if not is_withdrawn(before) and is_withdrawn(report):
            self._narrator.steps(map(removal, before["RootIDs"]))
            if self._force:
                self._unknown = report["Unknown"] or before["Unknown"]
        if report.get("Fault") and report["Fault"] != before["Fault"]:
            fault = escaped(report["Fault"])
            self._narrator.tell(warning(f"a step has failed, and the leader tries it again: {fault}"))
        self._narrator.note(report)


def _goes_on(report: RevocationStatus) -> bool:
    return bool(report["RootIDs"] and report["Finishes"] and not report["OnHold"])


def _stage(report: RevocationStatus) -> object:
    """Return a value that changes when the holders get a new task, or new time after an election."""
    return report["RootIDs"] and (report["RootIDs"], report["Step"], bool(report["Blockers"]["Unsure"]))


def _needs_only_files(report: RevocationStatus) -> bool:
    """Return whether only the operator can go on, with a further command."""
    files = len(report["Undelivered"])
    return bool(files) and awaited_count(report) <= files and not (report["Waits"] or report["Unknown"])


def _if_lost() -> str:
    """Return the advice for a command that loses the servers."""
    return f"The next leader continues the revocation; to watch it, run: {with_own_flags(CONTINUE)}"
