"""A remedy: what an operator does about a fault. It is a value, so that every remedy has the same words and a test can follow it.

Build one from ``run``, ``runbook``, ``outside`` and ``wait``, and print it with ``str``.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterable
from enum import StrEnum
from math import ceil
from typing import NamedTuple

IF_THAT_FAILS = "if that does not help"


class StepKind(StrEnum):
    """The kinds of steps. Servers send these values to each other."""

    COMMAND = "command"
    RUNBOOK = "runbook"
    OUTSIDE = "outside"
    WAIT = "wait"


class Step(NamedTuple):
    """One thing to do."""

    kind: StepKind
    text: str  # the purpose of a command or a runbook; the instruction outside caserver; the event that ends a wait
    target: str = ""  # the whole command line, or the name of the runbook
    seconds: int = 0  # the longest wait
    condition: str = ""  # the step replaces the former ones in this case; without a condition, it follows them

    def sentence(self, *, is_last: bool) -> str:
        """Return the step in words. The last command of a remedy ends the line, so that it can be copied."""
        if self.kind is StepKind.OUTSIDE:
            return self.text
        if self.kind is StepKind.WAIT:
            return f"wait up to {self.seconds} s until {self.text}"
        verb, line = (
            ("run", self.target) if self.kind is StepKind.COMMAND else ("follow", f"caserver help {self.target}")
        )
        purpose = f"{self.text}, " if self.text else ""
        return f"{purpose}{verb}: {line}" if is_last else f"{purpose}{verb} `{line}`"


class Remedy(NamedTuple):
    """Steps in their order. The harmless ones come first."""

    steps: tuple[Step, ...]

    def then(self, later: Remedy) -> Remedy:
        """Return this remedy, followed by further steps."""
        return Remedy(self.steps + later.steps)

    def otherwise(self, other: Remedy, condition: str = IF_THAT_FAILS) -> Remedy:
        """Return this remedy with an alternative. An override belongs here, with a ``condition`` that begins with "only if"."""
        return self.then(other.given(condition))

    def given(self, condition: str) -> Remedy:
        """Return this remedy for one case alone, if only the operator knows which case applies."""
        first, *rest = self.steps
        return Remedy((first._replace(condition=condition), *rest))

    def first(self) -> Remedy:
        """Return this remedy for a refusal, after which the operator repeats the refused command."""
        return self.given("first")

    def on(self, server: str) -> Remedy:
        """Return this remedy with the server on which its first step is taken, for a reader at any other machine."""
        first, *rest = self.steps
        return Remedy((first._replace(text=f"on {server}, {first.text}"), *rest))

    @property
    def command(self) -> str:
        """The command that completes the repair; empty if the last step is no command, or only an alternative."""
        is_certain = not any(step.condition for step in self.steps)
        return self.steps[-1].target if is_certain and self.steps[-1].kind is StepKind.COMMAND else ""

    @property
    def ending(self) -> str:
        """The command with which the sentence ends, also if it is only an alternative; otherwise empty."""
        return self.steps[-1].target if self.steps[-1].kind is StepKind.COMMAND else ""

    @property
    def commands(self) -> tuple[str, ...]:
        """Each command in the sentence that calls the servers."""
        return tuple(
            line for step in self.steps if step.kind is not StepKind.RUNBOOK for line in step.target.splitlines()
        )

    def __str__(self) -> str:
        """Return the remedy as one sentence, without a capital or a full stop."""
        parts = []
        for number, step in enumerate(self.steps, 1):
            link = f"{step.condition}, " if step.condition else "then " * (number > 1)
            parts.append(link + step.sentence(is_last=number == len(self.steps)))
        return "; ".join(parts)


def run(words: str, *arguments: str, to: str = "") -> Remedy:
    """Return the remedy of typing ``caserver`` with our own ``words``. The ``arguments`` are quoted for a shell."""
    line = " ".join(["caserver", words, *map(shlex.quote, arguments)])
    return Remedy((Step(StepKind.COMMAND, f"to {to}" if to else "", line),))


def runbook(name: str, *, to: str = "") -> Remedy:
    """Return the remedy of following a page of the manual, by the name that ``caserver help`` takes."""
    return Remedy((Step(StepKind.RUNBOOK, f"to {to}" if to else "", name),))


def outside(instruction: str) -> Remedy:
    """Return a step that no command of caserver can take, such as "unseal Vault at https://vault:8200"."""
    return Remedy((Step(StepKind.OUTSIDE, instruction),))


def hang_up(servers: str = "that server") -> Remedy:
    """Return the step that reloads servers by a signal, for cases in which `caserver reload` may be refused."""
    return outside(f"send {servers} SIGHUP (systemctl reload caserver)")


def replace_partner_file(domain: str) -> Remedy:
    """Return the steps that renew our copy of the roots of a partner without an endpoint."""
    save = outside(f"save the present bundle of {domain} in the file partner.json")
    return save.then(run("partners add -replace -profile=file -bundle=partner.json", f"-trust-domain={domain}"))


def received(sentence: str, commands: Iterable[str]) -> Remedy:
    """Return a remedy that an answer has only as a sentence, with the commands in that sentence."""
    return Remedy((Step(StepKind.OUTSIDE, sentence, "\n".join(commands)),))


def wait(seconds: float, *, until: str) -> Remedy:
    """Return the remedy for a fault that ends by itself within so many seconds."""
    return Remedy((Step(StepKind.WAIT, until, seconds=max(1, ceil(seconds))),))
