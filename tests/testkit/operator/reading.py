"""Finds the advice in the text of a command, as a person would. It imports nothing from the product."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from typing import NamedTuple

_COMMAND = re.compile(r"\b(?:run|follow)(?:: (?P<last>caserver .+)$| `(?P<inner>caserver [^`]+)`)", re.IGNORECASE)
_WAIT = re.compile(r"\bwait up to (\d+) s until \S", re.IGNORECASE)
_REPEAT = re.compile(r"\b(repeat (it|the command|this command)|try again)\b", re.IGNORECASE)
_CONDITION = re.compile(r"((?:only )?if .+?), (.+)", re.IGNORECASE)
_CLAUSE_END = re.compile(r"; (?=(?:[^`]*`[^`]*`)*[^`]*$)")  # not inside backticks
_SENTENCE_END = re.compile(r"\n|(?<=[\w`)\"])\. (?=[A-Z])")
_NOT_ENOUGH = "if that does not help"


class Step(NamedTuple):
    """One instruction. Without a command or seconds, it is a step outside caserver."""

    text: str
    command: str = ""
    seconds: int = 0

    @property
    def repeats(self) -> bool:
        """Whether it says to type the failed command again."""
        return bool(_REPEAT.search(self.text))

    @property
    def awaits(self) -> bool:
        """Whether its command only waits, so that the exit code says whether the wait has ended well."""
        return bool(self.command and re.search(r"\bto wait (until|for) ", self.text))

    @property
    def only_forbids(self) -> bool:
        """Whether a person obeys it by doing nothing."""
        return bool(re.fullmatch(r"(do not|stop no|never|keep) [^;,]+", self.text))


class Way(NamedTuple):
    """Steps in their order. A way with a condition is only for a person who knows that the condition is true."""

    condition: str
    steps: list[Step]
    text: str


class Advice(NamedTuple):
    """A problem, and the ways to repair it."""

    problem: str
    text: str

    @property
    def ways(self) -> list[Way]:
        groups: list[list[str]] = []
        for clause in _CLAUSE_END.split(self.text):
            if not groups or _CONDITION.match(clause):
                groups.append([])
            groups[-1].append(clause)
        return [_way(clauses) for clauses in groups]

    @property
    def only_waits(self) -> bool:
        return all(step.seconds for way in self.ways for step in way.steps)


def _way(clauses: list[str]) -> Way:
    text, condition = "; ".join(clauses), ""
    if found := _CONDITION.match(clauses[0]):
        condition, clauses = found[1], [found[2], *clauses[1:]]
    steps = [_step(each) for each in "; ".join(clauses).split("; then ")]
    return Way("" if condition.lower() == _NOT_ENOUGH else condition, steps, text)


def _step(text: str) -> Step:
    if found := _COMMAND.search(text):
        return Step(text, command=found["last"] or found["inner"])
    if found := _WAIT.search(text):
        return Step(text, seconds=int(found[1]))
    return Step(text)


def of_status(printed: str) -> Advice:
    """Return the first problem of ``status``, and its line "Next"."""
    problem, step = _item(printed, r"(?:FAIL|WAIT|WARN|\?) "), _item(printed, "Next:")
    return Advice(problem, step)


def _item(printed: str, title: str) -> str:
    found = re.search(rf"(?m)^{title}(.*(?:\n {{6}}.*)*)", printed)
    return " ".join(found[1].split()) if found else ""


def of_doctor(printed: str) -> Advice:
    """Return the first of the worst findings of ``doctor``."""
    for label in ("FAIL", "WAIT", "WARN"):
        if found := re.search(rf"(?m)^{label} +(.+)\n +-> (.+)", printed):
            return Advice(" ".join(found[1].split()), found[2])
    return Advice("", "")


def of_failure(printed: str, is_instruction: Callable[[str], bool]) -> Advice:
    """Return the first sentence of an error that says what to do, from that clause on.

    ``is_instruction`` knows the words for the steps outside caserver.
    """
    for before, clause, rest in _clauses(re.sub(r"(run|follow):\n +", r"\1: ", printed)):
        step = _step(clause)
        if step.command or step.seconds or step.repeats or is_instruction(clause):
            first = before[-1:] if clause.startswith("then ") else []  # nobody may skip a step
            return Advice("; ".join(before), "; ".join([*first, clause, *rest]))
    return Advice(printed, "")


def _clauses(text: str) -> Iterator[tuple[list[str], str, list[str]]]:
    """Yield each clause, between the earlier and the later ones of its sentence."""
    for sentence in _SENTENCE_END.split(text):
        clauses = _CLAUSE_END.split(" ".join(sentence.split()))
        for number, clause in enumerate(clauses):
            yield clauses[:number], clause, clauses[number + 1 :]
