"""Try whether the tests notice random bugs in the changed lines of caserver/.

All work happens in a copy. The tests first run without a bug, to find the test files that reach each place. Then those files
run with one bug at a time. The exit code is 1 if a bug was not noticed: add a test, unless that bug changes nothing.
"""

from __future__ import annotations

import argparse
import json
import os
import random
import re
import secrets
import shutil
import subprocess
import sys
import tempfile
from collections import Counter
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from scripts.dev.mutants import plugin
from scripts.dev.mutants.edits import Mutant, mutants_of, with_bug, with_probes

_SOURCES = "caserver/*.py"


class Result(NamedTuple):
    """One phase of one test."""

    test: str
    has_failed: bool
    marks: list[str]


def git(root: Path, *words: str) -> str:
    """Return the output of git; a failure ends the program."""
    done = subprocess.run(["git", "-C", root, *words], capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise SystemExit(f"scripts/mutants: git {' '.join(words)} has failed: {done.stderr.strip()}")
    return done.stdout


class Copy:
    """A clone with the files of the working tree, also those that are not committed."""

    def __init__(self, root: Path, folder: Path) -> None:
        self._folder = folder
        self._tree = folder / "tree"
        git(root, "clone", "--quiet", "--shared", "--no-checkout", ".", str(self._tree))
        for name in git(root, "ls-files", "-z", "--cached", "--others", "--exclude-standard").split("\0"):
            if (root / name).is_file() or (root / name).is_symlink():
                (self._tree / name).parent.mkdir(parents=True, exist_ok=True)
                shutil.copy2(root / name, self._tree / name, follow_symlinks=False)
        git(self._tree, "add", "--all", "--force")

    def mutants_since(self, base: str) -> Iterator[Mutant]:
        """Yield all bugs in the lines that differ from the commit ``base``. A moved file has only those of its edits."""
        options = ("--cached", "--unified=0", "--find-renames", "--no-color", "--no-ext-diff", "--no-prefix")
        diff = git(self._tree, "diff", *options, "--diff-filter=d", base, "--", _SOURCES)
        for part in diff.split("\n+++ ")[1:]:
            file = part.partition("\n")[0]
            hunks = re.findall(r"^@@ \S+ \+(\d+)(?:,(\d+))? @@", part, re.MULTILINE)
            lines = {int(first) + offset for first, count in hunks for offset in range(int(count or 1))}
            yield from mutants_of(file, (self._tree / file).read_text(), lines)

    def reaching(self, mutants: Sequence[Mutant], tests: Sequence[str]) -> dict[Mutant, list[str]]:
        """Run ``tests`` without a bug. Return the test files that reach each mutant, those with most such tests first."""
        (self._folder / plugin.MARKS).mkdir()
        marks = {mutant: self._folder / plugin.MARKS / str(number) for number, mutant in enumerate(mutants)}
        for mark in marks.values():
            mark.touch()
        for file in {mutant.file for mutant in mutants}:
            own = {mutant: mark for mutant, mark in marks.items() if mutant.file == file}
            self._write(file, with_probes((self._tree / file).read_text(), own))
        results = self._test(tests)
        failing = {result.test for result in results if result.has_failed}
        results = [result for result in results if result.test not in failing]
        passing = {result.test for result in results}
        print(f"{len(passing)} tests pass without a bug; {len(failing)} fail, and are left out.", flush=True)
        (self._folder / plugin.PASSING).write_text(json.dumps(list(passing)))
        found = {}
        for mutant, mark in marks.items():
            files = Counter(result.test.partition("::")[0] for result in results if mark.name in result.marks)
            found[mutant] = [file for file, _ in files.most_common()]
        return found

    def noticing(self, mutant: Mutant, files: Sequence[str]) -> str:
        """Return the first test of ``files`` that fails with the bug; empty if all pass."""
        self._write(mutant.file, with_bug((self._tree / mutant.file).read_text(), mutant))
        results = self._test([*files, "--exitfirst", "--numprocesses=0"])
        return next((result.test for result in results if result.has_failed), "")

    def _write(self, file: str, source: str) -> None:
        path = self._tree / file
        path.write_text(source)
        for compiled in path.parent.glob(f"__pycache__/{path.stem}.*"):  # Python compares only the size and the second
            compiled.unlink()

    def _test(self, arguments: Sequence[str]) -> list[Result]:
        """Run ``scripts/test``, and take back all edits."""
        record = self._folder / plugin.RESULTS
        record.write_text("")
        command = [str(self._tree / "scripts/test"), *arguments, "-q", "-p", plugin.__name__]
        environ = {**os.environ, plugin.FOLDER: str(self._folder)}
        done = subprocess.run(command, cwd=self._tree, env=environ, capture_output=True, text=True, check=False)
        git(self._tree, "checkout", "--", _SOURCES)
        results = [Result(*json.loads(line)) for line in record.read_text().splitlines()]
        if done.returncode == 0 or any(result.has_failed for result in results):
            return results
        if not (self._folder / plugin.PASSING).exists():
            raise SystemExit(f"scripts/mutants: scripts/test has failed without a bug:\n{done.stdout}{done.stderr}")
        return [Result(f"a crash of the tests, with exit code {done.returncode}", has_failed=True, marks=[])]


def main(arguments: Sequence[str], root: Path) -> int:
    """Print a verdict for each mutant, and return the exit code."""
    parser = argparse.ArgumentParser(prog="scripts/mutants", description=__doc__)
    parser.add_argument("--base", default="main", metavar="COMMIT", help="compare with this commit; default: main")
    parser.add_argument("--count", type=int, default=30, help="number of bugs; default: 30")
    parser.add_argument("--seed", type=int, default=secrets.randbelow(10**6), help="repeat a former choice of bugs")
    parser.add_argument("tests", nargs="*", help="arguments of scripts/test; default: the quick half")
    options = parser.parse_args(arguments)
    if options.count < 1:
        parser.error(f"--count must be at least 1, not {options.count}")
    base = git(root, "merge-base", "HEAD", options.base).strip()
    with tempfile.TemporaryDirectory(prefix="mutants-") as folder:
        copy = Copy(root, Path(folder))
        possible = list(copy.mutants_since(base))
        if not possible:
            parser.error(f"no decision or call in caserver/ differs from {options.base}; give an earlier --base")
        mutants = random.Random(options.seed).sample(possible, min(options.count, len(possible)))  # noqa: S311 - a seed repeats it
        print(f"Trying {len(mutants)} of {len(possible)} possible bugs, with --seed={options.seed}.", flush=True)
        noticed = 0
        for mutant, files in copy.reaching(mutants, options.tests).items():
            if not files:
                verdict = "NOT REACHED by these tests"
            elif test := copy.noticing(mutant, files):
                verdict = f"noticed by {test}"
                noticed += 1
            else:
                verdict = "SURVIVED"
            print(f"{mutant}\n    {verdict}", flush=True)
    print(f"The tests have noticed {noticed} of {len(mutants)} bugs.")
    return 0 if noticed == len(mutants) else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:], Path(__file__).resolve().parents[3]))
