"""The progress output of ``revoke``: steps, warnings, blockers and the pods to restart, each once."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING

from caserver.cli.ca.blockers import revocation_blockers, unreached
from caserver.cli.ca.command_lines import Retry
from caserver.cli.ca.holder_narrator import WaitNarrator
from caserver.cli.ca.holders import is_withdrawn
from caserver.cli.ca.revoke_notes import done, warnings_of, with_warnings
from caserver.cli.ca.revoke_texts import warning_line
from caserver.cli.frame.flags import CommandFailed
from caserver.cli.printers.output import complain, counted, escaped
from caserver.common.former_sentences.notes import notes_of
from caserver.common.note_codes import NoteCode
from caserver.common.notes import Note
from caserver.common.text.quoting import printable
from caserver.health.holders import lasting_blockers

if TYPE_CHECKING:
    from caserver.common.answers.revocation import RevocationStatus


class Narrator:
    """Tells the operator what is new in each answer."""

    def __init__(self, tell: Callable[[str], None], retry: Retry, *, force: bool) -> None:
        self.tell = tell
        self.waits = WaitNarrator(tell, force=force)
        self._warnings: list[Note] = []  # of all answers
        self._retry = retry
        self._force = force
        self._steps = set[str]()
        self._advised = set[tuple[str, str, str]]()
        self._is_withdrawn = False
        self._is_repetition = False

    def note(self, report: RevocationStatus, *, is_first: bool = False) -> None:
        """Print the new steps and warnings of an answer, and the blockers of the first one."""
        self._warnings += [note for note in warnings_of(report) if note not in self._warnings]
        self.steps(notes_of(report["Steps"], report.get("StepCodes")))
        self._is_repetition |= bool(report.get("IsRepetition"))
        if is_withdrawn(report) and not self._is_withdrawn:  # a holder that was named must now act a second time
            self.waits.forget_holders()
        self._is_withdrawn = is_withdrawn(report)
        if report["RootIDs"]:
            # They may name a further way in for the thief. No later answer repeats that, and the wait may be long or be killed.
            self._warn(self.tell, (note for note in self._warnings if note.code is not NoteCode.CONNECTIONS_STAY_OPEN))
        if is_first and report["RootIDs"] and "Blockers" in report:
            self._announce(escaped(report))
        if report["RootIDs"] and not (self._is_withdrawn or report.get("Moving")):  # the list is complete by now
            self.waits.say_once(unreached(escaped(report)))

    def _warn(self, write: Callable[[str], None], warnings: Iterable[Note]) -> None:
        """Print the warnings that were not printed yet. One that cannot be written stays untold."""
        for line in (warning_line(Note(note.code, printable(note))) for note in warnings):
            if not self.waits.told.has_paragraph(line):
                write(line)
                self.waits.told.news([line])

    def result(self, report: RevocationStatus) -> RevocationStatus:
        """Return the last answer with the facts that only earlier answers had."""
        if self._is_repetition:
            report = {**report, "IsRepetition": True}
        return with_warnings(report, self._warnings)

    @contextmanager
    def on_failure(self, last_words: Callable[[], str]) -> Iterator[None]:
        """Print the remaining warnings if the command ends without a result, and ``last_words`` after an interruption."""
        try:
            yield
        except (KeyboardInterrupt, CommandFailed, OSError) as exc:  # OSError: the output cannot be written
            self._warn(complain, self._warnings)
            if not isinstance(exc, CommandFailed):
                complain(f"\n{last_words()}")
            raise

    def steps(self, steps: Iterable[Note]) -> None:
        """Print the steps that were not printed yet."""
        new = {step.key: step for step in steps if step.key not in self._steps}
        self._steps.update(new)
        for line in done(new.values()):
            self.tell(escaped(line))

    def _announce(self, report: RevocationStatus) -> None:
        if skipped := report["Skipped"]["Total"]:
            self.tell(f"Skipping {counted(skipped, 'offline holder')}.")
        blockers = report["Blockers"]
        may_stop = report["Finishes"] and not self._force
        if may_stop and not (lasting_blockers(blockers)["Total"] or blockers["Unknown"]):
            return  # the command ends as soon as only leaves are left that were fetched once, and then names them
        paragraphs = revocation_blockers(report, self._retry, force=self._force)
        if may_stop:
            paragraphs.append("You can press Ctrl-C to run another command: the revocation continues.")
        self.waits.announce(paragraphs, report["Blockers"])

    def advise(self, report: RevocationStatus) -> None:
        """Name each workload to restart once. Those beyond the first ones, or of a signer with a new token, come later."""
        if self._force or not report.get("PodSeconds"):
            return
        advice = notes_of(escaped(report["PodAdvice"]), escaped(report.get("PodAdviceCodes")))
        is_first = not self._advised
        if is_first:
            after = "the leader goes on by itself." if report.get("Finishes") else f"go on with: {self._retry.line}"
            self.tell("\n".join([*advice, f"This command waits for them. After Ctrl-C, {after}"]))
            self.waits.told.news(["\n".join(advice)])
        for note in advice:
            if note.code is NoteCode.RESTART_PODS and (line := self._further_restart(note)) and not is_first:
                self.tell(f"Also restart:\n  {line}")

    def _further_restart(self, advice: Note) -> str:
        """Return the command line for the workloads that were not named yet; empty if there is none."""
        command = advice.value("command")
        comment = advice.value("comment")
        new = [name for name in advice.names("workloads") if (command, name, comment) not in self._advised]
        if not new:
            return ""
        self._advised.update((command, name, comment) for name in new)
        return " ".join([command, *new]) + (f"  # {comment}" if comment else "")
