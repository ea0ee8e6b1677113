"""Try whether the tests notice random bugs in the changed lines of caserver/.

All work happens in a copy. The tests first run without a bug, to find the test files that reach each place. Then those files
run with one bug at a time. The exit code is 1 if a bug was not noticed: add a test, unless that bug changes nothing.
All other arguments go to scripts/test, and choose the tests.
"""

from __future__ import annotations

import argparse
import json
import os
import random
import re
import secrets
import shutil
import signal
import subprocess
import sys
import tempfile
from collections import Counter, defaultdict
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

import pytest

from scripts.dev.mutants import plugin
from scripts.dev.mutants.edits import Mutant, mutants_of, with_bug, with_probes
from scripts.dev.mutants.plugin import Result

_SOURCES = "caserver/*.py"
_FIRST_FILES = 3  # they notice most bugs, so the other files need not be imported
# With a bug, a test counts as hanging after this multiple of its usual time, plus these seconds.
_HANG_FACTOR = 5
_HANG_SECONDS = 30.0


def git(root: Path, *words: str) -> str:
    """Return the output of git; a failure ends the program."""
    done = subprocess.run(["git", "-C", root, *words], capture_output=True, text=True, check=False)
    if done.returncode != 0:
        raise SystemExit(f"scripts/mutants: git {' '.join(words)} has failed: {done.stderr.strip()}")
    return done.stdout


def _upstream(root: Path) -> str:
    """Return the upstream branch; without one, ``main`` or HEAD."""
    for branch in ("@{upstream}", "main"):
        if not subprocess.run(["git", "-C", root, "rev-parse", branch], capture_output=True, check=False).returncode:
            return branch
    return "HEAD"


def _file_of(test: str) -> str:
    return test.partition("::")[0]


class Survey:
    """The tests that pass without a bug: how long they take, and which mutants they reach."""

    def __init__(self, results: Sequence[Result], mutants: Mapping[str, Mutant]) -> None:
        failing = {result.test for result in results if result.has_failed}
        self._seconds = defaultdict[str, dict[str, float]](lambda: defaultdict(float))  # by file and test
        self._reaching = defaultdict[Mutant, set[str]](set)
        for result in results:
            if result.test not in failing:
                self._seconds[_file_of(result.test)][result.test] += result.seconds
                for mark in result.marks:
                    self._reaching[mutants[mark]].add(result.test)

    def rounds(self, mutant: Mutant) -> list[dict[str, float]]:
        """Return the runs for a mutant, each with its tests and their limits in seconds.

        Files run whole, because their tests share fixtures. Those with most reaching tests for their time come first.
        """
        reaching = Counter(_file_of(test) for test in sorted(self._reaching[mutant]))
        files = sorted(reaching, key=lambda file: sum(self._seconds[file].values()) / reaching[file])
        return [self._limits(part) for part in (files[:_FIRST_FILES], files[_FIRST_FILES:]) if part]

    def _limits(self, files: Sequence[str]) -> dict[str, float]:
        usual = (entry for file in files for entry in self._seconds[file].items())
        return {test: _HANG_FACTOR * seconds + _HANG_SECONDS for test, seconds in usual}


class Copy:
    """A clone with the files of the working tree, also those that are not committed. Its HEAD is ``base``."""

    def __init__(self, root: Path, base: str, folder: Path) -> None:
        self._folder = folder
        self._tree = folder / "tree"
        git(root, "clone", "--quiet", "--shared", "--no-checkout", ".", str(self._tree))
        git(self._tree, "update-ref", "HEAD", base)
        for name in git(root, "ls-files", "-z", "--cached", "--others", "--exclude-standard").split("\0"):
            if (root / name).is_file() or (root / name).is_symlink():
                (self._tree / name).parent.mkdir(parents=True, exist_ok=True)
                shutil.copy2(root / name, self._tree / name, follow_symlinks=False)
        git(self._tree, "add", "--all", "--force")

    def mutants(self) -> Iterator[Mutant]:
        """Yield all bugs in the changed lines. A moved file has only those of its edits."""
        options = ("--cached", "--unified=0", "--find-renames", "--no-color", "--no-ext-diff", "--no-prefix")
        diff = git(self._tree, "diff", *options, "--diff-filter=d", "--", _SOURCES)
        for part in diff.split("\n+++ ")[1:]:
            file = part.partition("\n")[0]
            hunks = re.findall(r"^@@ \S+ \+(\d+)(?:,(\d+))? @@", part, re.MULTILINE)
            lines = {int(first) + offset for first, count in hunks for offset in range(int(count or 1))}
            yield from mutants_of(file, (self._tree / file).read_text(), lines)

    def survey(self, mutants: Sequence[Mutant], tests: Sequence[str]) -> Survey:
        """Run ``tests`` with a probe for each mutant, and show their progress."""
        (self._folder / plugin.MARKS).mkdir()
        marks = {mutant: self._folder / plugin.MARKS / str(number) for number, mutant in enumerate(mutants)}
        for mark in marks.values():
            mark.touch()
        for file in {mutant.file for mutant in mutants}:
            own = {mutant: mark for mutant, mark in marks.items() if mutant.file == file}
            self._write(file, with_probes((self._tree / file).read_text(), own))
        code, results = self._test([*tests, "--tb=line"], output=None)
        if code not in {pytest.ExitCode.OK, pytest.ExitCode.TESTS_FAILED} or not results:
            raise SystemExit("scripts/mutants: scripts/test has failed without a bug; see its output above")
        if code == pytest.ExitCode.TESTS_FAILED:
            print("The tests that have failed are left out.", flush=True)
        return Survey(results, {mark.name: mutant for mutant, mark in marks.items()})

    def noticing(self, mutant: Mutant, rounds: Sequence[Mapping[str, float]]) -> str:
        """Return the first test that fails with the bug, and then passes without it; empty if there is none."""
        source = with_bug((self._tree / mutant.file).read_text(), mutant)
        for tests in rounds:
            left = dict(tests)
            while left:
                self._write(mutant.file, source)
                failed = self._first_failure(left)
                if not failed:
                    break
                if failed not in left or not self._first_failure({failed: left.pop(failed)}):
                    return failed
        return ""

    def _first_failure(self, limits: Mapping[str, float]) -> str:
        (self._folder / plugin.CHOSEN).write_text(json.dumps(limits))
        files = sorted({_file_of(test) for test in limits})
        code, results = self._test([*files, "--exitfirst", "--numprocesses=0", "--tb=no"], output=subprocess.DEVNULL)
        if code in {pytest.ExitCode.OK, pytest.ExitCode.NO_TESTS_COLLECTED}:
            return ""
        return next((result.test for result in results if result.has_failed), f"a crash with exit code {code}")

    def _write(self, file: str, source: str) -> None:
        path = self._tree / file
        path.write_text(source)
        for compiled in path.parent.glob(f"__pycache__/{path.stem}.*"):  # Python compares only the size and the second
            compiled.unlink()

    def _test(self, arguments: Sequence[str], output: int | None) -> tuple[int, list[Result]]:
        """Run ``scripts/test``, and take back all edits. Return its exit code and its results."""
        record = self._folder / plugin.RESULTS
        record.write_text("")
        command = [str(self._tree / "scripts/test"), *arguments, "-q", "-p", plugin.__name__]
        environ = {**os.environ, plugin.FOLDER: str(self._folder)}
        tests = subprocess.Popen(
            command, cwd=self._tree, env=environ, stdout=output, stderr=output, start_new_session=True
        )
        try:
            code = tests.wait()
        except KeyboardInterrupt:
            os.killpg(tests.pid, signal.SIGINT)
            tests.wait()  # they stop their servers before the copy is deleted
            raise
        for file in git(self._tree, "diff", "--name-only", "--", _SOURCES).splitlines():
            self._write(file, git(self._tree, "show", f":{file}"))
        return code, [Result(*json.loads(line)) for line in record.read_text().splitlines()]


def main(arguments: Sequence[str], root: Path) -> int:
    """Print a verdict for each mutant, and return the exit code."""
    parser = argparse.ArgumentParser(prog="scripts/mutants", description=__doc__, allow_abbrev=False)
    parser.add_argument(
        "--base", metavar="COMMIT", help="compare with this commit; default: the upstream branch, or main"
    )
    parser.add_argument("--count", type=int, default=30, help="number of bugs; default: 30")
    parser.add_argument("--seed", type=int, default=secrets.randbelow(10**6), help="repeat a former choice of bugs")
    options, tests = parser.parse_known_args(arguments)
    if options.count < 1:
        parser.error(f"--count must be at least 1, not {options.count}")
    base = git(root, "merge-base", "HEAD", options.base or _upstream(root)).strip()
    with tempfile.TemporaryDirectory(prefix="mutants-") as folder:
        copy = Copy(root, base, Path(folder))
        possible = list(copy.mutants())
        if not possible:
            parser.error(f"no decision or call in caserver/ differs from {base[:8]}; give an earlier --base")
        mutants = random.Random(options.seed).sample(possible, min(options.count, len(possible)))  # noqa: S311 - a seed repeats it
        print(f"Trying {len(mutants)} of {len(possible)} possible bugs, with --seed={options.seed}.", flush=True)
        survey = copy.survey(mutants, tests)
        noticed = 0
        for mutant in mutants:
            rounds = survey.rounds(mutant)
            if not rounds:
                verdict = "NOT REACHED by these tests"
            elif test := copy.noticing(mutant, rounds):
                verdict = f"noticed by {test}"
                noticed += 1
            else:
                verdict = "SURVIVED"
            print(f"{mutant}\n    {verdict}", flush=True)
    print(f"The tests have noticed {noticed} of {len(mutants)} bugs.")
    return 0 if noticed == len(mutants) else 1


if __name__ == "__main__":
    for stop in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(stop, signal.default_int_handler)
    try:
        sys.exit(main(sys.argv[1:], Path.cwd()))
    except KeyboardInterrupt:
        sys.exit(128 + signal.SIGINT)
