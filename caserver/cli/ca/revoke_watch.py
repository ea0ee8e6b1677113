"""``revoke`` from cluster level 5 on: the command starts the revocation, and watches how the leader finishes it."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import partial
from http import HTTPStatus
from math import ceil

from caserver.cli.ca.blockers import Retry
from caserver.cli.ca.holders import Report, Send, Wait, awaited_count, persistently, status_of
from caserver.cli.ca.revoke_narrator import GOALS, UNFINISHED, Narrator, is_withdrawn
from caserver.cli.frame.flags import CommandFailed
from caserver.cli.printers.output import escaped, warning

_FORCED = {"force": "true", "step": "withdraw"}  # the leader takes whichever step force allows now
_GOES_ON = "The next leader continues the revocation; to watch it, run: caserver connect ca revoke -continue"


def finishing(query: Mapping[str, str], settle: float | None) -> dict[str, str]:
    """Return the request that lets the leader take all steps."""
    return {**query, "finish": "true"} | ({} if settle is None else {"settle": f"{ceil(settle)}s"})


class Watch:
    """Watches a revocation until it ends, is blocked or is put on hold."""

    def __init__(
        self,
        send: Send,
        read: Callable[[], Report],
        pause: Callable[[float], None],
        tell: Callable[[str], None],
        *,
        force: bool,
        settle: float | None,
        retry: Retry | None = None,
    ) -> None:
        """``send`` makes one write, ``read`` gets the revocation, ``pause`` waits for seconds, and ``tell`` prints a line.

        All attempts of the write with ``finish`` need one idempotency key, because a new request skips holders anew.
        """
        self._send = send
        self._read = read
        self._pause = pause
        self._tell = tell
        self._force = force
        self._settle = settle
        self._narrator = Narrator(tell, retry or Retry(may_skip=True), force=force)
        self._unknown = ""  # holders that force has passed; after the withdrawal, the servers know nothing of them
        self.postponed = self._narrator.postponed
        self.has_begun = False  # the leader has accepted the revocation

    def finish(self, query: Mapping[str, str]) -> Report:
        """Return the last report, with the warnings of all. It has ``RootIDs`` if the revocation is unfinished."""
        begin = partial(self._send, finishing(query, self._settle))
        report = persistently(begin, self._pause, UNFINISHED, is_first=True)
        self.has_begun = True
        self._narrator.note(report, is_first=True)
        wait = self._wait_for(report)
        while _goes_on(report) and (self._force or not (wait.has_stalled or _needs_only_files(report))):
            self._narrator.advise(report)
            wait.pause(report, report["Behind"], GOALS[report["Step"]])
            before = report
            report = persistently(self._look, self._pause, _GOES_ON)
            self._note(before, report)
            if _stage(report) == _stage(before):
                wait.note(report, is_patient=True)
            else:
                wait = self._wait_for(report)
        if _goes_on(report):
            report = self._give_up(report)
        return self._narrator.result({**report, "Unknown": report["Unknown"] or self._unknown})

    def _give_up(self, report: Report) -> Report:
        """Tell the leader that the command ends, and may be repeated. Return the last report."""
        if report["Undelivered"] and is_withdrawn(report):
            # The operator is about to see the request for a new file, so the next -delivered is no repetition.
            persistently(partial(self._send, finishing({}, None)), self._pause, _GOES_ON)
        with suppress(CommandFailed):  # the operator needs the blockers; at worst, a repetition revokes again
            last = persistently(partial(self._send, {"blocked": "true"}), self._pause, _GOES_ON)
            if not last["RootIDs"]:
                self._note(report, last)
                return last
        return report

    def _look(self) -> Report:
        if not self._force:
            return self._read()
        try:
            return self._send(_FORCED)
        except CommandFailed as exc:
            if status_of(exc) == HTTPStatus.CONFLICT and (report := self._read())["OnHold"]:
                return report
            raise

    def _wait_for(self, report: Report) -> Wait:
        return Wait(report, self._pause, self._tell, self._narrator.told)

    def _note(self, before: Report, report: Report) -> None:
        if not is_withdrawn(before) and is_withdrawn(report):
            self._narrator.steps(f"Remove the root {root} from the trust bundle." for root in before["RootIDs"])
            if self._force:
                self._unknown = report["Unknown"] or before["Unknown"]
        if report.get("Fault") and report["Fault"] != before["Fault"]:
            self._tell(warning(f"a step has failed, and the leader tries it again: {escaped(report['Fault'])}"))
        self._narrator.note(report)


def _goes_on(report: Report) -> bool:
    return bool(report["RootIDs"] and report["Finishes"] and not report["OnHold"])


def _stage(report: Report) -> object:
    """Return a value that changes when the holders get a new task, or new time after an election."""
    return report["RootIDs"] and (report["RootIDs"], report["Step"], bool(report["Blockers"]["Unsure"]))


def _needs_only_files(report: Report) -> bool:
    """Return whether only the operator can go on, with a further command."""
    files = len(report["Undelivered"])
    return bool(files) and awaited_count(report) <= files and not (report["Waits"] or report["Unknown"])
