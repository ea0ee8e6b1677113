"""Commands keep the outputs on which scripts for a release rely."""

import json
from pathlib import Path
from typing import Any

import pytest

from tests.releases.outputs import FOLDER, Outputs, play_forms
from tests.releases.outputs_promise import faults
from tests.releases.outputs_shell import Output

RECORDINGS = sorted(FOLDER.glob("*/outputs/*.json"))
REVOKED = {"typed": "connect ca revoke", "stdout": ["Done: Delete a.\n", "Revoked: a.\n", "Warning: restart\n"]}


@pytest.fixture(scope="module")
def present() -> dict[str, Outputs]:
    return play_forms()


@pytest.mark.slow
@pytest.mark.parametrize("file", RECORDINGS, ids=lambda file: f"{file.parts[-3]}/{file.stem}")
def test_commands_keep_their_recorded_outputs(file: Path, present: dict[str, Outputs]) -> None:
    recorded = json.loads(file.read_text())

    found = [f"{key}: {fault}" for key in recorded for fault in faults(recorded[key], present[file.stem][key])]
    intended = set(file.with_name("reworded.txt").read_text().splitlines())
    found = [line for line in found if line not in intended]

    if found:
        pytest.fail("\n".join(found), pytrace=False)


@pytest.mark.parametrize(
    ("before", "after", "breaks_long", "breaks_short"),
    [
        ({"code": 0}, {"code": 1}, True, True),
        ({"stdout": ["Root rotated!\n"]}, {"stdout": ["Rotated the root.\n"]}, True, False),
        ({"stderr": []}, {"stderr": ["Note: wait\n"]}, False, False),
        ({"stdout": ["ID: 1\n"]}, {"stdout": ["ID: 1\n", "Name: a\n"]}, True, False),
        ({"stdout": ["ID: 1\n", "Name: a\n"]}, {"stdout": ["Name: a\n", "ID: 1\n"]}, True, False),
        ({"stdout": ["It is off; run: caserver a\n"]}, {"stdout": ["It is off; see `caserver b`\n"]}, False, False),
        ({"stdout": ["It is off; run: caserver a\n"]}, {"stdout": ["It is on; run: caserver a\n"]}, True, False),
        (REVOKED, REVOKED | {"stdout": ["Deleted a.\n", "Revoked: a.\n"]}, False, False),
        (REVOKED, REVOKED | {"stdout": ["Done: Delete a.\n", "Revoked a.\n"]}, True, False),
        (
            {"code": 1, "stderr": ["Error: (no host)\n"]},
            {"code": 1, "stderr": ["Error: (no host; ask)\n"]},
            False,
            False,
        ),
        ({"code": 1, "stderr": ["no host; ask\n"]}, {"code": 1, "stderr": ["unknown host; ask\n"]}, True, True),
        ({"json": {"Warnings": ["a b"]}}, {"json": {"Warnings": []}}, False, False),
        ({"json": {"Warnings": []}}, {"json": {}}, True, True),
        ({"stdout": ["<jwt>\n"]}, {"stdout": ["Token: <jwt>\n"]}, True, True),
        ({"code": 1, "stderr": ["no host\n"]}, {"code": 1, "stdout": ["no host\n"]}, True, True),
        ({"json": {"A": 1}}, {"json": {"A": 1, "B": 2}}, False, False),
        ({"json": [{"A": 1}]}, {"json": [{"B": 1}]}, True, True),
        ({"json": {"A": 1}}, {"json": {"A": True}}, True, True),
        ({"json": {"Step": "rotate"}}, {"json": {"Step": "first"}}, True, True),
        ({"json": {"Holder": "host a"}}, {"json": {"Holder": "a (host)"}}, True, True),
        ({"json": {"Remedy": "start it"}}, {"json": {"Remedy": "start the agent"}}, False, False),
        ({"json": {"Unknown": "a leaf"}}, {"json": {"Unknown": ""}}, True, True),
        ({"json": {"RootIDs": []}}, {"json": {"RootIDs": ["<root-1>"]}}, True, True),
        ({"json": {"Checks": [1, 2]}}, {"json": {"Checks": [3, 2, 1]}}, False, False),
        ({"json": {"Checks": [1, 1]}}, {"json": {"Checks": [1, 2]}}, True, True),
    ],
)
def test_a_change_is_found_if_it_could_break_a_script(
    before: dict[str, Any], after: dict[str, Any], breaks_long: bool, breaks_short: bool
) -> None:
    for keeps_text, breaks in ((True, breaks_long), (False, breaks_short)):
        empty = Output(typed="rotate", keeps_text=keeps_text, code=0, stdout=[], stderr=[], json=None)

        assert bool(faults(empty | before, empty | after)) == breaks
