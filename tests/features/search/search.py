"""Takes every event in every state, breadth first, so the first story of a fault is a shortest one."""

from collections import Counter
from contextlib import contextmanager

import structlog

from caserver.errors import Conflict, InvalidArchive, InvalidConfig, InvalidRequest, NotFound
from tests.features.search import rules
from tests.features.search.checkpoint import Checkpoint
from tests.features.search.events import EVENTS, Impossible
from tests.features.search.outline import outline
from tests.features.search.world import World

_REFUSALS = (Conflict, InvalidArchive, InvalidConfig, InvalidRequest, NotFound)


class Search:
    """The search from one situation."""

    def __init__(self, situation):
        self.situation = situation
        self.faults = {}  # each with its stories
        self.states = set()  # outlines
        self.taken = set()  # names of the events that the servers have accepted
        self._repaired = set()

    async def run(self, depth):
        """Try all stories of up to ``depth`` further events."""
        with _without_logs():
            world = await World.at_level(self.situation.level)
            start = self.situation.story
            for length in range(1, len(start) + 1):
                assert await self._take(world, start[:length]), f"{start[:length]} cannot happen"
            frontier = await self._visit(world, start, goes_on=True)
            for left in reversed(range(depth)):
                frontier = await self._expand(world, frontier, goes_on=left > 0)
        return self

    def report(self):
        """Return the faults with their stories; empty if there is none."""
        return "".join(f"{fault}: {', '.join(story)}\n" for fault, stories in self.faults.items() for story in stories)

    async def _expand(self, world, frontier, *, goes_on):
        reached = []
        for story, checkpoint in frontier:
            for name in self.situation.events:
                checkpoint.rewind()
                if await self._take(world, (*story, name)):
                    reached += await self._visit(world, (*story, name), goes_on=goes_on)
        return reached

    async def _take(self, world, story):
        """Let the last event of a story happen, and judge it. Return False if it cannot happen."""
        event = EVENTS[story[-1]]
        before = rules.Before.of(world)
        with _telling(story):
            try:
                answer = await event.happen(world)
                self.taken.add(story[-1])
            except (Impossible, *_REFUSALS):
                answer = None
                if world.state is before.state:  # a request may also fail after its first step
                    return False
            world.take_notes()
            self._note(story, rules.of_answer(world, answer))
            if event.is_sudden:
                world.interrupt()
            else:
                await world.rest()
            self._note(story, rules.of_event(world, event, before))
        return True

    async def _visit(self, world, story, *, goes_on):
        """Judge a state unless it is known, and return it for the next level."""
        if (state := outline(world)) in self.states:
            return []
        self.states.add(state)
        reached = [(story, Checkpoint(world))] if goes_on else []  # first, because even a read changes the servers
        with _telling(story):
            self._note(story, await rules.of_state(world))
            self._note(story, await rules.of_repair(world, self._repaired))
        return reached

    def _note(self, story, faults):
        """Keep a story unless it only adds events to a known story of that fault."""
        for fault in faults:
            stories = self.faults.setdefault(fault, [])
            if not any(Counter(known) <= Counter(story) for known in stories):
                stories.append(story)


@contextmanager
def _telling(story):
    try:
        yield
    except Exception as exc:
        exc.add_note(f"in the story: {', '.join(story)}")
        raise


@contextmanager
def _without_logs():
    """The logs of thousands of stories would bury the report."""
    before = structlog.get_config()
    structlog.configure(processors=[_drop])
    try:
        yield
    finally:
        structlog.configure(**before)


def _drop(*_):
    raise structlog.DropEvent
