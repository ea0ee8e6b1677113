"""``revoke`` below cluster level 5, where the leader takes a step only when the command asks for it."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from math import ceil
from typing import TYPE_CHECKING

from caserver.cli.ca.holder_wait import Wait
from caserver.cli.ca.holders import Progress, is_withdrawn
from caserver.cli.ca.revoke_calls import UNFINISHED, Send
from caserver.cli.ca.revoke_narrator import Narrator
from caserver.cli.calls.retries import persistently
from caserver.common.holder_times import SETTLE

if TYPE_CHECKING:
    from caserver.common.answers.revocation import RevocationStatus

_LATE = 3  # seconds after the window from which a holder was not merely the last one


class Run:
    """Leads a revocation to its end, or to the point where holders stay behind."""

    def __init__(
        self,
        send: Send,
        pause: Callable[[float], None],
        narrator: Narrator,
        *,
        force: bool,
        settle: float | None,
    ) -> None:
        """``send`` makes one request, and ``pause`` waits for seconds.

        Without ``settle``, only unverified holders get time to load their files.
        """
        self._send = send
        self._pause = pause
        self._force = force
        self._settle = settle
        self._narrator = narrator
        self._delivered: dict[str, str] = {}  # part of each request, while the bundle stays the same
        self._bundle: object = None  # its roots, and whether they are withdrawn
        self._unknown = ""  # before the withdrawal; afterwards, the servers know nothing of those leaves

    def finish(self, query: Mapping[str, str]) -> RevocationStatus:
        """Return the last report, with the warnings of all. It has ``RootIDs`` if the revocation is unfinished."""
        self._delivered = {name: value for name, value in query.items() if name == "delivered"}
        report = self._ask(query, is_first=True)
        if report["RootIDs"]:
            report = self._take_steps(report)
            if not report["RootIDs"]:
                self._settle_at_the_end(report)
        return self._narrator.result({**report, "Unknown": report["Unknown"] or self._unknown})

    def _take_steps(self, report: RevocationStatus) -> RevocationStatus:
        shortened = None
        while report["RootIDs"]:
            roots = report["RootIDs"]
            step = "withdraw" if shortened == roots or is_withdrawn(report) else "shorten"
            report, loading = self._wait_for_holders(report)
            if report["RootIDs"] == roots and self._may_go_on(report) and loading and not is_withdrawn(report):
                files = "the new root" if step == "shorten" else "their new chains"
                self._narrator.tell(f"Waiting {ceil(loading)} s until services have loaded {files}.")
                self._pause(loading)
                report = self._look(report)
            elif report["RootIDs"] == roots and not self._may_go_on(report):
                break
            # Otherwise a further revocation or rotation has got in between, or a holder has fallen behind again.
            if report["RootIDs"] == roots and self._may_go_on(report):
                report = self._ask({"step": step} | ({"force": "true"} if self._force else {}))
                shortened = roots if report["MayWithdraw"] or report.get("Step", "rotate") != "rotate" else None
        return report

    def _settle_at_the_end(self, report: RevocationStatus) -> None:
        """Give unverified programs time to drop the old roots. A reload command may end before its program has loaded them."""
        if "Unverified" in report:
            is_unverified = bool(report["Unverified"]["Total"])
        else:
            is_unverified = bool(report.get("Unchecked") or report.get("Written") or report.get("Unable"))
        seconds = SETTLE if self._settle is None else self._settle
        if is_unverified and seconds:
            self._narrator.tell(f"Waiting {ceil(seconds)} s until services have loaded the new trust bundle.")
            self._pause(seconds)

    def _may_go_on(self, report: RevocationStatus) -> bool:
        return self._force or bool(report["MayWithdraw"])

    def _wait_for_holders(self, report: RevocationStatus) -> tuple[RevocationStatus, float]:
        """Wait until no holder is behind, or until nothing has changed for a while.

        Also return the seconds that programs may still need to load their files. Hosts get the new root at the rotation, but a
        holder that moves after the window may have got it just now.
        """
        wait = Wait(Progress.of_revocation(report), self._pause, self._narrator.waits)
        roots = report["RootIDs"]
        overdue = waited = 0.0
        while report["RootIDs"] == roots and self._is_worth_waiting(report) and not wait.has_stalled:
            self._narrator.advise(report)
            seconds = wait.pause(Progress.of_revocation(report))
            before, report = report, self._look(report)
            has_moved = wait.note(Progress.of_revocation(report), is_patient=not self._force)
            overdue = 0 if report["ReissueSeconds"] else overdue + max(0, seconds - before["ReissueSeconds"])
            is_seen = report.get("Unable") == 0 or report.get("Step", "rotate") != "rotate"
            waited = 0 if has_moved and (is_seen or overdue > _LATE) else waited + seconds
        settle = self._settle if self._settle is not None else _default_settle(report)
        return report, max(0.0, settle - waited)

    def _is_worth_waiting(self, report: RevocationStatus) -> bool:
        if self._force and "Moving" in report:
            return bool(report["Moving"] or (report["ReissueSeconds"] and not report["MayWithdraw"]))
        if report["MayWithdraw"] or report["ReissueSeconds"]:
            return not report["MayWithdraw"]
        return (
            bool(report["Unknown"])
            or report["HoldersBehind"] > len(report.get("Undelivered", ()))
            or not report["Behind"]
        )

    def _look(self, last: RevocationStatus) -> RevocationStatus:
        """Ask how far the holders are. With force, a server of release 0.3.0 would not say that some are still moving."""
        return self._ask({"force": "true"} if self._force and "Moving" in last else {})

    def _ask(self, query: Mapping[str, str], *, is_first: bool = False) -> RevocationStatus:
        """Send a request until a leader answers it. That is safe: a repeated request continues."""
        send = partial(self._send, {**query, **self._delivered})
        report = persistently(send, self._pause, UNFINISHED)
        before, self._bundle = self._bundle, (report["RootIDs"], is_withdrawn(report))
        if self._bundle != before and (report["Steps"] or not is_first):
            self._delivered = {}
        if report["RootIDs"] and not is_withdrawn(report):
            self._unknown = report["Unknown"]
        self._narrator.note(report, is_first=is_first)
        return report


def _default_settle(report: RevocationStatus) -> float:
    """A reload command may end before its program has loaded anything. Older servers do not say who has only that."""
    is_confirmed = report.get("Confirmed") and not (report["Written"] or report["Unable"] or report["Unknown"])
    is_unverified = "Unverified" in report and report["Unverified"]["Total"]
    return 0.0 if is_confirmed and not is_unverified else SETTLE
