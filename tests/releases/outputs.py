"""Record what the commands of a release print: ``python -m tests.releases.outputs PROGRAM COMMIT``.

PROGRAM is the installed ``caserver`` of that release. It runs the server, the agents and each command of ``outputs_story``.
The story is played once for each form: with long spellings and short names, as text and as JSON.
"""

from __future__ import annotations

import json
import re
import sys
import tempfile
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ProcessPoolExecutor
from contextlib import chdir
from difflib import ndiff
from multiprocessing import get_context
from pathlib import Path
from typing import Any

from tests.releases.outputs_shell import Output, Shell
from tests.releases.outputs_story import PARTS
from tests.testkit.processes.cluster import ACL_SETTINGS, MANAGEMENT, Cluster, free_ports, wait_for

FOLDER = Path(__file__).resolve().parent
FORMS = ("long-text", "long-json", "short-text", "short-json")
_GROWING = (".Checks", ".Warnings")  # lists that may get further items
_NAMING = re.compile(
    r"(Name|Holder|Stolen|Issuer|Rules|Description|PEM|Certs?|CSR)(\[])?$"
)  # with spaces, but no prose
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


def faults(recorded: Output, present: Output) -> list[str]:
    """Return the differences that could break a script."""
    keeps_text = recorded["keeps_text"]
    found = [f"{key}: {recorded[key]} -> {present[key]}" for key in ("typed", "code") if recorded[key] != present[key]]
    found += _json_faults(recorded["json"], present["json"], "json", keeps_text=keeps_text)
    # Such as a certificate, a token or a join string.
    is_data = re.fullmatch(r"(<[A-Z ]+>\n|\S+\n)+", "".join(recorded["stdout"]))
    for stream in ("stdout", "stderr"):
        if keeps_text or (is_data and stream == "stdout"):
            lines = ndiff(recorded[stream], present[stream])
            found += [f"{stream}: {line.rstrip()}" for line in lines if line.startswith(("-", "+"))]
    is_error = recorded["code"] and not recorded["stdout"] and recorded["json"] is None
    if is_error and (present["stdout"] or not present["stderr"]):
        found.append("the error must be on stderr, and stdout must stay empty")
    return found


def _json_faults(recorded: Any, present: Any, path: str, *, keeps_text: bool) -> Iterator[str]:
    """Each recorded member keeps its type and value. Without ``keeps_text``, a sentence may get other words."""
    if type(recorded) is not type(present):
        yield f"{path}: {recorded!r} -> {present!r}"
    elif isinstance(recorded, dict):
        for key, value in recorded.items():
            if key in present:
                yield from _json_faults(value, present[key], f"{path}.{key}", keeps_text=keeps_text)
            else:
                yield f"{path}.{key} is gone"
    elif isinstance(recorded, list):
        yield from _list_faults(recorded, present, path, keeps_text=keeps_text)
    elif recorded != present:
        is_prose = isinstance(recorded, str) and " " in recorded and not _NAMING.search(path)
        if keeps_text or not (is_prose and present):
            yield f"{path}: {recorded!r} -> {present!r}"


def _list_faults(recorded: list[Any], present: list[Any], path: str, *, keeps_text: bool) -> Iterator[str]:
    """Compare each item with the most similar one, because random IDs decide the order of many lists."""
    if len(present) < len(recorded) or (len(present) > len(recorded) and not path.endswith(_GROWING)):
        yield f"{path}: {recorded!r} -> {present!r}"
        return
    left = list(present)
    for item in recorded:
        candidates = [list(_json_faults(item, other, f"{path}[]", keeps_text=keeps_text)) for other in left]
        fewest = min(candidates, key=len)
        del left[candidates.index(fewest)]
        yield from fewest


def main(program: str, commit: str) -> None:
    folder = FOLDER / commit / "outputs"
    folder.mkdir(parents=True, exist_ok=True)
    for form, outputs in play_forms(Path(program).absolute()).items():
        (folder / f"{form}.json").write_text(json.dumps(outputs, indent=1) + "\n")
    (folder / "reworded.txt").write_text(_REWORDED)


if __name__ == "__main__":
    main(*sys.argv[1:])
