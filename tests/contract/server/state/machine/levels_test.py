"""The bytes and the behaviour of each released cluster level stay as recorded. Each release recorded its own level."""

import json
import subprocess
import sys
from typing import get_args

import pytest

from caserver.server.operations.table import OPERATIONS
from caserver.server.state.stored.commands import Command, RaiseLevel
from caserver.server.state.stored.level_numbers import HIGHEST_LEVEL
from tests.testkit.judges import levels
from tests.testkit.processes.cluster import ROOT
from tests.testkit.processes.other_releases import FORMER, altered

LEVELS = range(1, HIGHEST_LEVEL + 1)
RELEASED_LEVELS = range(1, levels.RELEASED + 1)
RECIPE = "see 'Keep releases compatible' in development.md"


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize("level", RELEASED_LEVELS)
def test_the_declarations_of_a_level_keep_their_bytes(level):
    assert levels.shape_faults(level) == [], RECIPE


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize("level", RELEASED_LEVELS[::-1])
def test_the_commands_of_a_level_keep_their_effect(level):
    assert levels.behaviour_faults(level) == [], RECIPE


def test_exactly_the_released_levels_have_a_recording():
    files = {f"{level}.{suffix}" for level in RELEASED_LEVELS for suffix in ("shapes", "log.xz")}

    assert {file.name for file in levels.RECORDINGS.iterdir()} == files
    assert FORMER.level <= levels.RELEASED <= HIGHEST_LEVEL <= levels.RELEASED + 1


def test_a_new_declaration_needs_a_level_that_is_not_released():
    # It is never stored, and a server sends it only to a release that knows it: tests/features/health/conditions_test.py.
    by_release = "frame ConditionRead member 01 complete:"
    present = {line for line in levels.shapes() if not line.startswith(by_release)}

    assert present == levels.recorded_shapes(HIGHEST_LEVEL), RECIPE


@pytest.mark.parametrize("level", LEVELS)
def test_commands_and_operations_declare_the_level_that_added_them(level):
    recorded = {tuple(line.split()[:2]) for line in levels.recorded_shapes(level)}
    declared = {("state", each.__name__): each.level for each in get_args(Command) if each is not RaiseLevel}
    declared |= {("frame", each.__name__): row.level for each, row in OPERATIONS.items()}

    assert {name for name, needs in declared.items() if needs <= level} == declared.keys() & recorded


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize("level", LEVELS)
def test_the_recording_applies_every_command_of_its_level(level):
    steps = [step for _, steps in levels.recorded_runs(level) for step in steps]
    applied = {command.split('"')[1] for command, effect in steps if effect.startswith("applied")}

    assert applied | {"RaiseLevel"} == {each.__name__ for each in get_args(Command) if each.level <= level}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("file", "old", "new", "shapes", "behaviour"),
    [
        (
            "server/state/stored/model.py",
            "    raised_to:",
            "    planted: int = 0\n    raised_to:",
            ["state CAState"],
            True,
        ),
        (
            "server/operations/cluster.py",
            "    limit: int\n",
            "    limit: int\n    planted: int = 0\n",
            ["frame ReadAudit"],
            False,
        ),
        ("server/state/machine/restore_rules.py", ".denied.update(restore.cluster.denied)", ".denied", [], True),
    ],
    ids=["member of the state", "member of a request", "behaviour"],
)
def test_a_planted_change_of_level_1_is_found(tmp_path, file, old, new, shapes, behaviour):
    altered(tmp_path, "9.0.0", file, old, new)
    if "state CAState" in shapes:  # without a row for the new member, the machine cannot be imported
        members = tmp_path / "caserver/server/state/machine/members.py"
        row = '"planted": Member(restore=Source.SNAPSHOT, plan=Plan.KEPT, theft=unchanged, sealed={}, audit=Audit.OMITTED),'
        members.write_text(members.read_text().replace('"cluster_id":', f'{row} "cluster_id":'))
    (tmp_path / "tests").symlink_to(ROOT / "tests")
    program = "from tests.testkit.judges.levels import *; print(json.dumps([shape_faults(1), behaviour_faults(1)]))"

    of_shapes, of_behaviour = json.loads(subprocess.check_output([sys.executable, "-c", program], cwd=tmp_path))

    assert [" ".join(each.split()[1:3]) for each in of_shapes] == shapes
    assert bool(of_behaviour) == behaviour
