"""Fuzz the API and our own parsers. Run it as scripts/fuzz.

api: sends valid and broken requests, made from /openapi.json, to a server. An answer must fit the document and must
not be a 5xx. Equal seeds send equal requests.

http, hcl, selector, archive, consul: atheris mutates the input of one parser. The inputs that it keeps stay in .fuzz/, and the
next run continues from them.

The exit code is 1 after a finding.
"""

from __future__ import annotations

import argparse
import hashlib
import importlib.util
import re
import subprocess
import sys
import tempfile
from pathlib import Path

from caserver.server.api.routes.table import ROUTES
from scripts.trials.parsers import TARGETS, checks
from tests.testkit.processes.cluster import Cluster
from tests.testkit.traffic.fuzz import fuzz

MUTATIONS = 9  # of each request
REQUESTS = 50_000
FAULTS_SHOWN = 20
FOLDER = Path(".fuzz")
LIBFUZZER = (
    "-max_len=8192",
    "-len_control=0",  # try long inputs from the start
    "-timeout=60",  # seconds; ends an endless loop, which ``checks.run`` cannot report
    "-rss_limit_mb=2048",
    "-entropic_scale_per_exec_time=1",  # prefer fast inputs
    "-print_final_stats=1",
)


def fuzz_api(requests: int, seed: int) -> bool:
    """Start a server, send the requests, print the answers; return whether all were right."""
    examples = -(-requests // (len(ROUTES) * (MUTATIONS + 1)))
    with (
        tempfile.TemporaryDirectory(prefix="caserver-fuzz-") as directory,
        Cluster(Path(directory), ("n1",), dev=True).start_ready() as cluster,
    ):
        summary = fuzz(
            cluster.nodes[0].url,
            examples=examples,
            number=seed,
            mutations=MUTATIONS,
            progress=lambda operation: print(operation, flush=True),
        )
        alive = cluster.nodes[0].running
    print(summary.table())
    print(*summary.faults[:FAULTS_SHOWN], sep="\n")
    return alive and not summary.faults


def fuzz_parser(name: str, minutes: float, seed: int) -> bool:
    """Fuzz one parser until the time is over or it has a finding; return whether it had none."""
    target, folder = checks.load(name), FOLDER / name
    corpus, words, log, found = (folder / each for each in ("corpus", "words", "log", "found"))
    corpus.mkdir(parents=True, exist_ok=True)
    for data in target.seeds():
        (corpus / hashlib.sha256(data).hexdigest()).write_bytes(data)
    words.write_text("".join('"' + "".join(f"\\x{byte:02x}" for byte in word) + '"\n' for word in target.WORDS))
    found.unlink(missing_ok=True)
    options = [f"-max_total_time={max(1, round(minutes * 60))}", f"-seed={seed}", f"-dict={words}"]
    command = [sys.executable, "-m", "scripts.trials.parsers.engine", name, *LIBFUZZER, *options]
    print(f"{name}: fuzzing for {minutes:g} min; progress is in {log}", flush=True)
    with log.open("wb") as output:
        arguments = [*command, f"-exact_artifact_path={found}", str(corpus)]
        failed = subprocess.run(arguments, stdout=output, stderr=output, check=False).returncode != 0
    lines = log.read_text(errors="replace").splitlines()
    progress = max((number for number, line in enumerate(lines) if re.match(r"#\d", line)), default=0)
    if not failed:
        print(f"{name}: no finding: {lines[progress]}", flush=True)
        return True
    print(*(line[:1200] for line in lines[progress:][:60]), sep="\n")
    if found.exists():
        kept = found.rename(folder / f"finding-{hashlib.sha256(found.read_bytes()).hexdigest()[:12]}")
        print(f"{name}: the input is in {kept}; repeat it with:  scripts/fuzz {name} --input {kept}", flush=True)
    return False


def main() -> int:
    """Run the chosen targets, one after the other."""
    parser = argparse.ArgumentParser(
        prog="scripts/fuzz", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("targets", nargs="*", metavar="TARGET", help="default: all, or api alone with --requests")
    parser.add_argument("--requests", type=int, help=f"for api; default {REQUESTS}")
    parser.add_argument("--minutes", type=float, default=10, help="for each parser; default 10")
    parser.add_argument("--seed", type=int, default=0, help="default 0, with which a parser gets a random one")
    parser.add_argument("--input", type=Path, help="give only this file to one parser")
    options = parser.parse_args()
    names = options.targets or (["api", *TARGETS] if options.requests is None else ["api"])
    if unknown := [name for name in names if name not in ("api", *TARGETS)]:
        parser.error(f"{unknown[0]} is not a target; choose from api, {', '.join(TARGETS)}")
    if options.input:
        if len(names) != 1 or names == ["api"] or not options.input.is_file():
            parser.error(f"--input needs an existing file, and one of {', '.join(TARGETS)}")
        checks.run(checks.load(names[0]), options.input.read_bytes())
        print(f"{names[0]}: no finding")
        return 0
    if names != ["api"] and importlib.util.find_spec("atheris") is None:
        parser.error("the parsers need atheris, which needs x86_64 and Python 3.14; run scripts/fuzz api")
    requests = REQUESTS if options.requests is None else options.requests
    passed = [
        fuzz_api(requests, options.seed) if name == "api" else fuzz_parser(name, options.minutes, options.seed)
        for name in names
    ]
    return 0 if all(passed) else 1


if __name__ == "__main__":
    sys.exit(main())
