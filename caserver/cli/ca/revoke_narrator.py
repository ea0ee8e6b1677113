"""What ``revoke`` prints while it runs: steps, blockers, warnings and the pods to restart, each once."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable

from caserver.cli.ca.blockers import Retry, revocation_blockers
from caserver.cli.ca.holders import NEW_LEAVES, Report, Told, with_short_ids
from caserver.cli.frame.style import is_released
from caserver.cli.printers.output import counted, escaped, warning

GOALS = {"rotate": NEW_LEAVES, "shorten": "new chains", "withdraw": "the new trust bundle"}  # by the last step
UNFINISHED = "The revocation may be unfinished; repeat the command"
# Beginnings of the warnings that short names print last. They print all others at once.
AT_START = "programs that read roots only at their start"
_OPEN = "connections that are open stay open"
_FROM_LOGIN = "the token comes from a login"  # last, because the thief may be back already
_SESSIONS = (
    "TLS sessions can stay valid, too; if a program reads ticket keys from a file, replace them before the restart"
)
# The verbs in the steps of a report.
_VERB = re.compile(r"(?:^|(?<=\. )|(?<=, and ))(Delet|Replac|Remov|Distrust|Block|eras)e?(?= )")
_ADVICE = re.compile(r"(  \S.*?)((?: \S+/\S+)+)(  # .+)?")  # command, workloads and comment


class Narrator:
    """Tells the operator what is new in each answer."""

    def __init__(self, tell: Callable[[str], None], retry: Retry, *, force: bool) -> None:
        self._tell = tell
        self._retry = retry
        self._force = force
        self._steps = set[str]()
        self._advised = set[tuple[str, str, str]]()
        self._is_withdrawn = False
        self._is_repetition = False
        self.told = Told()
        self.warnings: list[str] = []  # of all answers
        self.postponed: list[str] = []  # warnings that the caller must print

    def note(self, report: Report, *, is_first: bool = False) -> None:
        """Print the steps and new warnings of an answer, and the blockers of the first one."""
        self.steps(report["Steps"])
        self._is_repetition |= bool(report.get("IsRepetition"))
        if is_withdrawn(report) and not self._is_withdrawn:  # a holder that was named must now act a second time
            self.told.forget_holders()
        self._is_withdrawn = is_withdrawn(report)
        if is_first and report["RootIDs"] and "Blockers" in report:
            self._announce(escaped(report))
        # Warn now: some warnings need action before the end, and an interruption would lose them.
        for text in report["Warnings"]:
            if text in self.warnings:
                continue
            self.warnings.append(text)
            if text.startswith((_OPEN, AT_START, _FROM_LOGIN)) and not is_released():
                self.postponed.append(with_sessions(text))
            else:
                self._tell(warning(escaped(text)))

    def result(self, report: Report) -> Report:
        """Return the last answer with the facts that only earlier answers had."""
        return {**report, "Warnings": self.warnings} | ({"IsRepetition": True} if self._is_repetition else {})

    def steps(self, steps: Iterable[str]) -> None:
        """Print the steps that were not printed yet."""
        for step in steps:
            if step not in self._steps:
                self._steps.add(step)
                self._tell(_done(escaped(step)))

    def _announce(self, report: Report) -> None:
        if skipped := report["Skipped"]["Total"]:
            self._tell(f"Skipping {counted(skipped, 'holder that is away', 'holders that are away')}.")
        if paragraphs := revocation_blockers(report, self._retry, force=self._force):
            if report["Finishes"] and not self._force:
                paragraphs.append("You can press Ctrl-C to run another command: the revocation continues.")
            self._tell("\n" + "\n\n".join(paragraphs) + "\n\n")
        self.told.add(report["Blockers"]["Named"])

    def advise(self, report: Report) -> None:
        """Name each workload to restart once. Those beyond the first ones, or of a signer with a new token, come later."""
        if self._force or not report.get("PodSeconds"):
            return
        advice = escaped(report["PodAdvice"])
        is_first = not self._advised
        if is_first:
            after = "the leader goes on by itself." if report.get("Finishes") else f"go on with: {self._retry.line}"
            self._tell("\n".join([*advice, f"This command waits for them. After Ctrl-C, {after}"]))
        for command, names, cluster in (found.groups("") for found in map(_ADVICE.fullmatch, advice) if found):
            new = [name for name in names.split() if (command, name, cluster) not in self._advised]
            self._advised.update((command, name, cluster) for name in new)
            if new and not is_first:
                self._tell(f"Also restart:\n{command} {' '.join(new)}{cluster}")


def with_sessions(text: str) -> str:
    """Add TLS sessions to the warning about open connections. JSON and the released spelling must keep their sentence."""
    return f"{text}. {_SESSIONS}" if text.startswith(_OPEN) and not is_released() else text


def _done(step: str) -> str:
    if is_released():
        return f"Done: {step}"
    return with_short_ids(_VERB.sub(r"\1ed", step) if _VERB.match(step) else f"Done: {step}")


def is_withdrawn(report: Report) -> bool:
    """Return whether the old roots have left the trust bundle."""
    return report.get("Step") == "withdraw"
