#!/usr/bin/env python3
"""Create the lock files from pyproject.toml: exact versions, and hashes of all files that pip may install.

Run it with the environment's Python after a change of the dependencies:  .venv/bin/python scripts/lock.py
Locked versions stay. For the newest version of a package, delete its entry first; for all packages, delete the files.
It hashes the files that pip downloads for each platform below, so no index is named here.

* requirements-build.lock: setuptools, which builds caserver and packages without wheels
* requirements.lock: dependencies of caserver
* requirements-test.lock: additional packages for tests and checks
* requirements-fuzz.lock: atheris, for scripts/fuzz
"""

from __future__ import annotations

import argparse
import hashlib
import json
import re
import subprocess
import sys
import tempfile
import tomllib
from collections.abc import Iterable, Mapping
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
BUILD, RUN, TEST, FUZZ = (ROOT / f"requirements{part}.lock" for part in ("-build", "", "-test", "-fuzz"))
PYTHONS = ("3.11", "3.13")  # Debian 12 and 13
MACHINES = ("x86_64", "aarch64")
# pip does not derive the older tags from a newer one when --platform is given.
TAGS = (
    "manylinux_2_34",
    "manylinux_2_31",
    "manylinux_2_28",
    "manylinux_2_17",
    "manylinux2014",
    "manylinux_2_5",
    "manylinux1",
)
SOURCE_ONLY = {"pysyncobj"}  # publishes no wheel
X86_ONLY = {"atheris"}  # publishes no wheel for other machines
BUILD_TOOLS = ["setuptools>=80"]
HEAD = f"""\
# Made by scripts/lock.py from pyproject.toml; do not edit. The hashes are those of the files that Python {" and ".join(PYTHONS)}
# on Linux ({", ".join(MACHINES)}) may install.
"""
_ENTRY = re.compile(r"^(\S+==\S+)(?: \\\n    --hash=\S+)+$", re.MULTILINE)


def pip(*arguments: str) -> None:
    """Run pip; a failure ends the program."""
    command = [sys.executable, "-m", "pip", "--quiet", "--disable-pip-version-check", *arguments]
    if subprocess.run(command, check=False).returncode != 0:
        raise SystemExit(f"scripts/lock.py: failed: {' '.join(command)}")


def locked() -> dict[str, str]:
    """Return the entries of the existing lock files by ``name==version``."""
    present = "".join(lock.read_text() for lock in (BUILD, RUN, TEST, FUZZ) if lock.exists())
    return {entry[1]: entry[0] for entry in _ENTRY.finditer(present)}


def resolve(wanted: Iterable[str], pins: Iterable[str]) -> set[str]:
    """Resolve ``wanted`` with pip at the versions of ``pins``; return ``name==version`` of all packages."""
    with tempfile.TemporaryDirectory() as temporary:
        report, constraints = Path(temporary, "report.json"), Path(temporary, "constraints.txt")
        constraints.write_text("\n".join(pins))
        options = ["--dry-run", "--ignore-installed", "--report", str(report), "--constraint", str(constraints)]
        pip("install", *options, *wanted)
        found = [item["metadata"] for item in json.loads(report.read_text())["install"]]
    return {f"{item['name'].lower().replace('_', '-')}=={item['version']}" for item in found}


def download(directory: Path, pin: str) -> None:
    """Download all files of one package for the platforms."""
    name = pin.partition("==")[0]
    if name in SOURCE_ONLY:
        pip("download", "--no-deps", "--no-binary", ":all:", "-d", str(directory), pin)
        return
    for python in PYTHONS:
        for machine in ("x86_64",) if name in X86_ONLY else MACHINES:
            tags = [f"--platform={tag}_{machine}" for tag in TAGS]
            where = ["-d", str(directory), "--only-binary", ":all:", "--python-version", python]
            pip("download", "--no-deps", *where, *tags, pin)


def make_entry(pin: str) -> str:
    """Return the lines of a lock file for one package."""
    with tempfile.TemporaryDirectory() as temporary:
        download(Path(temporary), pin)
        hashes = sorted(hashlib.sha256(file.read_bytes()).hexdigest() for file in Path(temporary).iterdir())
    print(f"{pin}: {len(hashes)} files", flush=True)
    return " \\\n".join([pin, *(f"    --hash=sha256:{value}" for value in hashes)])


def write(lock: Path, pins: set[str], entries: Mapping[str, str]) -> None:
    """Write a lock file, sorted by name."""
    lock.write_text(HEAD + "".join(f"{entries[pin]}\n" for pin in sorted(pins)))


def main() -> None:
    """Resolve all packages together, so that the files agree, and split the result."""
    argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter).parse_args()
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    present = locked()
    everything = resolve([*project["dependencies"], *project["optional-dependencies"]["test"], *BUILD_TOOLS], present)
    build = resolve(BUILD_TOOLS, everything)
    run = resolve(project["dependencies"], everything) - build
    fuzz = set(project["optional-dependencies"]["fuzz"])  # exact and without dependencies; only x86_64 could resolve it
    entries = {pin: present.get(pin) or make_entry(pin) for pin in sorted(everything | fuzz)}
    write(BUILD, build, entries)
    write(RUN, run, entries)
    write(TEST, everything - build - run, entries)
    write(FUZZ, fuzz, entries)


if __name__ == "__main__":
    main()
