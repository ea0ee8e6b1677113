"""Record what the commands of a release print: ``python -m tests.releases.outputs PROGRAM COMMIT``.

PROGRAM is the installed ``caserver`` of that release. It runs the server, the agents and each command of ``outputs_story``.
The story is played once for each form: with long spellings and short names, as text and as JSON.
"""

from __future__ import annotations

import json
import sys
import tempfile
from collections.abc import Callable, Sequence
from concurrent.futures import ProcessPoolExecutor
from contextlib import chdir
from multiprocessing import get_context
from pathlib import Path

from tests.releases.outputs_shell import Output, Shell
from tests.releases.outputs_story import PARTS
from tests.testkit.processes.cluster import ACL_SETTINGS, MANAGEMENT, Cluster, free_ports, wait_for

FOLDER = Path(__file__).resolve().parent
FORMS = ("long-text", "long-json", "short-text", "short-json")
_REWORDED = "# The intended differences from these recordings. Only sentences for people may stand here: no exit code and no JSON member.\n"

Outputs = dict[str, Output]  # by scene and command


def play_forms(program: Path | None = None) -> dict[str, Outputs]:
    """Return the outputs in each form; by default those of the present code. The forms mostly wait, so they run together."""
    with ProcessPoolExecutor(len(FORMS) * len(PARTS), get_context("spawn")) as pool:
        runs = {form: [pool.submit(_play, program, form, scenes) for scenes in PARTS] for form in FORMS}
    return {form: {key: output for run in runs[form] for key, output in run.result().items()} for form in FORMS}


def _play(program: Path | None, form: str, scenes: Sequence[Callable[[Shell], None]]) -> Outputs:
    settings = {"acl": ACL_SETTINGS, "tls": {"auto": True}}
    with (
        tempfile.TemporaryDirectory() as directory,
        chdir(directory),
        Cluster(Path.cwd(), ["n1"], settings=settings, grows=True) as cluster,
    ):
        (node,) = cluster
        node.program = program
        node.extra = [f"-https-port={free_ports(1)[0]}"]
        cluster.start_ready()
        wait_for("the token", lambda: node.get("/v1/acl/tokens", token=MANAGEMENT).status == 200 or None)
        shell = Shell(cluster, is_long=form.startswith("long"), is_json=form.endswith("json"))
        for scene in scenes:
            shell.scene = scene.__name__
            scene(shell)
        return shell.outputs


def main(program: str, commit: str) -> None:
    folder = FOLDER / commit / "outputs"
    folder.mkdir(parents=True, exist_ok=True)
    for form, outputs in play_forms(Path(program).absolute()).items():
        (folder / f"{form}.json").write_text(json.dumps(outputs, indent=1) + "\n")
    (folder / "reworded.txt").write_text(_REWORDED)


if __name__ == "__main__":
    main(*sys.argv[1:])
