"""Run one target under atheris: ``python -m scripts.trials.parsers.engine TARGET [ARGUMENTS OF LIBFUZZER]``.

It is a process of its own, because libFuzzer ends the process, and modules are instrumented when they are imported.
"""

from __future__ import annotations

import sys
from functools import partial

import atheris

from scripts.trials.parsers import checks

GUIDES = ("caserver", "aiohttp", "gzip", "tarfile")  # the fuzzer keeps an input that takes a new branch in these


def main() -> None:
    """Fuzz until libFuzzer stops."""
    program, name, *arguments = sys.argv
    with atheris.instrument_imports(include=GUIDES):
        target = checks.load(name)
    atheris.Setup([program, *arguments], partial(checks.run, target))
    atheris.Fuzz()


if __name__ == "__main__":
    main()
