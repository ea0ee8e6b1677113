"""Sequences of states: the recordings of a level, with values in the members that the recordings leave empty."""

from __future__ import annotations

import random
from functools import cache

from msgspec import Struct
from msgspec.structs import replace

from caserver.server.state.machine.apply import apply
from caserver.server.state.machine.codec import decode_command, decode_state
from tests.testkit.builders.examples import Examples, fields
from tests.testkit.judges.levels import recorded_runs, recorded_shapes


@cache
def members_of_level(level):
    """Return the pairs of struct and member that a release of this level can read."""
    lines = (line.split() for line in recorded_shapes(level))
    return {(words[1], words[4].rstrip(":")) for words in lines if words[0] == "state" and words[2] == "member"}


def varied_steps(level, runs=slice(None), seed=0):
    """Yield (state before, command, state after) for each applied command of these recorded runs."""
    known, chance = members_of_level(level), random.Random(seed)
    examples = Examples(has=lambda struct, member: (struct.__name__, member) in known)

    def varied(value):
        if not isinstance(value, Struct):
            return value
        changes = {}
        for each in fields(type(value)):
            member = getattr(value, each.name)
            is_filled = not member and (type(value).__name__, each.encode_name) in known and chance.random() < 0.3
            changes[each.name] = examples.of(each.type) if is_filled else varied(member)
        return replace(value, **changes)

    for first, steps in recorded_runs(level)[runs]:
        state = recorded = decode_state(first.encode())
        for text in (text for text, effect in steps if effect.startswith("applied")):
            command = decode_command(text.encode())
            # A variation may be refused, or make the next command stale. Then the run returns to its recording.
            for before, attempt in ((state, varied(command)), (state, command), (recorded, command)):
                state = apply(before, attempt)[0]
                if state is not before:
                    yield before, attempt, state
                    break
            recorded = apply(recorded, command)[0]
