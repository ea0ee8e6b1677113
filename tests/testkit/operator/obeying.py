"""Follows printed advice until ``status`` says "Healthy". The operator never has an idea of its own."""

from __future__ import annotations

import inspect
import re
import shlex
from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import NamedTuple, Protocol

from tests.testkit.operator import reading
from tests.testkit.operator.reading import Advice, Step, Way

STATUS, DOCTOR = "caserver status", "caserver doctor"
NOTICED_WITHIN = 15  # seconds after a repair in which the advice must change, unless it has named a wait
_GLANCE = 5  # seconds between two looks meanwhile
_ROUNDS_MAX = 10
_PLACEHOLDER = re.compile(r"(?:^|[=@:/])(?:[A-Z][A-Z_]+|<.+>|\.\.\.)(?:$|[:/])")
_SHELL = re.compile(r"[;|&<>()$`*?]")
_TIMES = re.compile(r"\d[-\d:T]{9,}Z|\b\d+(\.\d+)? ?(ms|s|seconds?|min|minutes?|h|hours?|days?)\b")
_ANNOUNCEMENT = re.compile(r"\b(services|holders|programs|connections) (may |then |will )*(reject|refuse|fail|break)")


class GaveUp(AssertionError):
    """The advice did not work."""


class Printed(NamedTuple):
    code: int
    text: str  # both streams


class Place(Protocol):
    """A cluster, its honest callers, and a terminal."""

    patience: float  # seconds after which a waiting operator looks whether the wait has ended early

    async def type(self, words: list[str]) -> Printed:
        """Run ``caserver`` with these arguments."""

    async def wait(self, seconds: float) -> None: ...

    def broken_calls(self) -> set[str]:
        """Return the honest calls that have failed since the last time."""


class Hand(NamedTuple):
    """Something that a person can do outside caserver, and does when an instruction has these ``words`` (a pattern).

    The ``action`` gets the whole advice if it takes an argument. If it returns a command line, that line replaces the failed one.
    """

    words: str
    action: Callable[..., object] | None  # None: it is useless or harmful in this world


def wrong(words: str) -> Hand:
    return Hand(words, None)


class Operator:
    """Knows only what a person at this place could know.

    ``facts`` are patterns for the conditions that are true here, such as "lost for good". ``untrue`` are patterns for claims
    that no output may make. ``runbooks`` has the right pages, each with an action for its steps, or None to stop at its name.
    ``alter`` changes each output before the operator reads it.
    """

    def __init__(
        self,
        place: Place,
        *hands: Hand,
        facts: Sequence[str] = (),
        untrue: Sequence[str] = (),
        runbooks: Mapping[str, Callable[[], object] | None] | None = None,
        alter: Callable[[str], str] = str,
    ) -> None:
        self._place = place
        self._hands = hands
        self._facts = facts
        self._untrue = untrue
        self._runbooks = runbooks or {}
        self._alter = alter
        self._tried = Counter[str]()  # ways, by advice
        self._followed = ""  # the latest advice
        self._shown = ""  # all output
        self._is_damage_announced = False
        self._line = ""  # the command that the user wants to succeed
        self.typed: list[str] = []  # because of advice
        self.runbook = ""  # the page at which the operator has stopped
        self.diary: list[str] = []

    async def repair(self, look: str = STATUS) -> None:
        """Obey ``status`` or ``doctor`` until ``status`` says "Healthy", or until a runbook takes over."""
        with self._with_diary():
            advice = await self._look(look)
            for _ in range(_ROUNDS_MAX):
                if advice is None:
                    self._require(look == STATUS or not await self._look(STATUS), "`status` disagrees")
                    return
                way = self._choose(advice)
                await self._follow(way, advice, look)
                if self.runbook:
                    return
                advice = await self._look_for_change(look, 0 if way.steps[-1].seconds else NOTICED_WITHIN)
            raise GaveUp("the advice goes in circles")

    async def achieve(self, line: str) -> None:
        """Type a command that fails at first, and obey its errors until it succeeds."""
        with self._with_diary():
            self._line = line
            printed = await self._type(line)
            self._require(printed.code, "the command has succeeded at once, so there is no advice to follow")
            for _ in range(_ROUNDS_MAX):
                advice = reading.of_failure(printed.text, lambda text: bool(self._hands_for(text)))
                way = self._choose(advice)
                await self._follow(way, advice)
                if self.runbook or way.steps[-1].command.split()[:2] == self._line.split()[:2]:
                    return
                await self._wait(_GLANCE)
                if not (printed := await self._type(self._line)).code:
                    return
            raise GaveUp("the advice goes in circles")

    async def _look(self, look: str) -> Advice | None:
        """Return the advice; None if all is healthy."""
        code, text = await self._type(look)
        if not code and re.search(r"(?m)^(Healthy|All checks have passed)", text):
            return None
        advice = reading.of_status(text) if look == STATUS else reading.of_doctor(text)
        return advice if advice.text else reading.of_failure(text, lambda text: bool(self._hands_for(text)))

    async def _look_for_change(self, look: str, seconds: float) -> Advice | None:
        while (advice := await self._look(look)) and _key(advice) == self._followed and seconds > 0:
            await self._wait(_GLANCE)
            seconds -= _GLANCE
        return advice

    def _choose(self, advice: Advice) -> Way:
        """Return the first way that is not tried yet. A way whose condition is known to be true comes first."""
        self._require(advice.text, "the output does not say what to do")
        self._require(not advice.text.endswith(" ..."), "the advice is cut off")
        ways = [way for way in advice.ways if way.condition and _matches(self._facts, way.condition)]
        ways += [way for way in advice.ways if not way.condition]
        self._require(ways, "no condition of the advice is true")
        key = _key(advice)
        if key == self._followed and self._tried[key] >= len(ways):
            raise GaveUp(
                "the promised wait has run out" if advice.only_waits else "the advice repeats without progress"
            )
        self._followed = key
        self._tried[key] += 1
        return ways[min(self._tried[key], len(ways)) - 1]

    async def _follow(self, way: Way, advice: Advice, look: str = "") -> None:
        self.diary.append(f"* follows: {way.text}")
        self._is_damage_announced |= bool(_ANNOUNCEMENT.search(way.text))
        for step in way.steps:
            if step.command:
                if not await self._obey_command(step):
                    return
            elif step.seconds:
                await self._obey_wait(step.seconds, look if step is way.steps[-1] else "")
            elif not step.only_forbids:
                await self._obey_instruction(step, advice)
            if self.runbook:
                return

    async def _obey_command(self, step: Step) -> bool:
        """Return whether the later steps may follow. A command that waits may meet a new fault, and then ends the way."""
        line = step.command
        self._require(not _SHELL.search(re.sub(r"'[^']*'", "", line)), f"a shell would misread `{line}`")
        self._require(line in self._shown, f"`{line}` cannot be copied, because it is broken over lines")
        words = self._split(line)
        self._require(not any(map(_PLACEHOLDER.search, words)), f"`{line}` has a placeholder")
        self.typed.append(line)
        if words[0] == "help":
            await self._obey_runbook(" ".join(words[1:]))
            return True
        code, text = await self._type(line)
        has_judged = (step.awaits or words[0] in {"status", "doctor"}) and "Usage" not in text
        self._require(not code or has_judged, f"`{line}` fails")
        return not code

    async def _obey_runbook(self, name: str) -> None:
        self._require(not (await self._place.type(["help", name])).code, f"there is no page {name}")
        self._require(name in self._runbooks, f"{name} is the wrong runbook")
        if (steps := self._runbooks[name]) is None:
            self.runbook = name
        else:
            await _done(steps())

    async def _obey_wait(self, seconds: float, look: str) -> None:
        while seconds > 0:
            await self._wait(min(seconds, self._place.patience))
            seconds -= self._place.patience
            if seconds > 0 and look and not ((now := await self._look(look)) and _key(now) == self._followed):
                return

    async def _obey_instruction(self, step: Step, advice: Advice) -> None:
        hands = self._hands_for(step.text)
        self._require(hands or (step.repeats and self._line), f'nobody here knows how to "{step.text}"')
        for words, action in hands:
            self._require(action, f'"{step.text}" is the wrong thing to do here')
            self.diary.append(f"* does: {words}")
            takes_text = [each for each in inspect.signature(action).parameters.values() if each.name == "advice"]
            result = await _done(action(f"{advice.problem} {advice.text}") if takes_text else action())
            if isinstance(result, str) and result.startswith("caserver "):
                self._line = result

    def _hands_for(self, text: str) -> list[Hand]:
        return [hand for hand in self._hands if _matches([hand.words], text)]

    def _split(self, line: str) -> list[str]:
        try:
            return shlex.split(line)[1:]
        except ValueError as exc:
            raise GaveUp(f"a shell would misread `{line}`") from exc

    async def _type(self, line: str) -> Printed:
        code, text = await self._place.type(self._split(line))
        text = self._alter(text)
        self._shown += text
        self.diary.append(f"$ {line}\n{text}[exit code {code}]")
        for claim in self._untrue:
            self._require(not _matches([claim], " ".join(text.split())), f'"{claim}" is untrue')
        self._check_calls()
        return Printed(code, text)

    async def _wait(self, seconds: float) -> None:
        self.diary.append(f"* waits {seconds:g} s")
        await self._place.wait(seconds)
        self._check_calls()

    def _check_calls(self) -> None:
        broken = self._place.broken_calls()
        self._require(self._is_damage_announced or not broken, f"honest calls fail unannounced: {sorted(broken)}")

    def _require(self, holds: object, complaint: str) -> None:
        if not holds:
            raise GaveUp(complaint)

    @contextmanager
    def _with_diary(self) -> Iterator[None]:
        try:
            yield
        except AssertionError as exc:
            exc.add_note("\n".join(self.diary))
            raise


def _matches(patterns: Sequence[str], text: str) -> bool:
    return any(re.search(pattern, text, re.IGNORECASE) for pattern in patterns)


def _key(advice: Advice) -> str:
    """Return what stays equal while a fault only gets older. A promised wait must end, however the problem is worded."""
    return _TIMES.sub("", advice.text if advice.only_waits else f"{advice.problem} {advice.text}")


async def _done(result: object) -> object:
    return await result if inspect.isawaitable(result) else result
