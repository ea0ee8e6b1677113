#!/usr/bin/env python3
"""Create the lock files from pyproject.toml: exact versions, and hashes of all files that pip may install.

Run it with the environment's Python after a change of the dependencies:  .venv/bin/python scripts/lock.py
Use the oldest Python of pyproject.toml, because some packages have more dependencies there.
Locked versions stay. For the newest version of a package, delete its entry first; for all packages, give --newest.

pip chooses a file by Python, machine and C library. So an entry has the hashes of the source archive and of every Linux
wheel for these Pythons and machines. They come from the index that pip is configured for; no index is named here.

* requirements-build.lock: setuptools, which builds caserver and packages without wheels
* requirements.lock: dependencies of caserver, with the extra pkcs11
* requirements-test.lock: additional packages for tests and checks
* requirements-fuzz.lock: atheris, for scripts/fuzz
"""

from __future__ import annotations

import argparse
import json
import re
import subprocess
import sys
import tempfile
import tomllib
from collections.abc import Iterable, Mapping
from pathlib import Path

from packaging.utils import parse_sdist_filename, parse_wheel_filename
from packaging.version import Version

ROOT = Path(__file__).resolve().parent.parent
BUILD, RUN, TEST, FUZZ = (ROOT / f"requirements{part}.lock" for part in ("-build", "", "-test", "-fuzz"))
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
PYTHONS = re.findall(r"Python :: (3\.\d+)", "\n".join(PROJECT["classifiers"]))
MACHINES = ("x86_64", "aarch64")
BUILD_TOOLS = ["setuptools>=80"]
HEAD = f"""\
# Made by scripts/lock.py from pyproject.toml; do not edit. The hashes are those of the files that
# Python {", ".join(PYTHONS)} on Linux ({", ".join(MACHINES)}) may install.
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


def may_be_chosen(file: str) -> bool:
    """Return whether pip may choose this file with one of PYTHONS, on one of MACHINES, with any C library."""
    if not file.endswith(".whl"):
        return True
    minors = [int(python.partition(".")[2]) for python in PYTHONS]
    for tag in parse_wheel_filename(file)[3]:
        python = re.fullmatch(r"(cp|py)3(\d*)", tag.interpreter)
        if python and (tag.platform == "any" or ("linux" in tag.platform and tag.platform.endswith(MACHINES))):
            minor = int(python[2] or 0)
            if minor in minors or (minor < min(minors) and (python[1] == "py" or tag.abi == "abi3")):
                return True
    return False


def version_of(file: str) -> Version | None:
    """Return the version of a wheel or source archive, or None for another file."""
    try:
        return (parse_wheel_filename if file.endswith(".whl") else parse_sdist_filename)(file)[1]
    except ValueError:
        return None


def published(pin: str) -> dict[str, str]:
    """Return the SHA-256 of each file of ``name==version``, by the name of the file."""
    # No command of pip lists files. Its own classes know the configured index, proxy and credentials.
    from pip._internal.commands.index import IndexCommand  # noqa: PLC0415
    from pip._internal.index.collector import LinkCollector, parse_links  # noqa: PLC0415
    from pip._internal.models.link import Link  # noqa: PLC0415

    name, _, version = pin.partition("==")
    command = IndexCommand("index", "")
    with command.main_context():
        options, _ = command.parse_args([])
        collector = LinkCollector.create(command.get_default_session(options), options)
        pages = [collector.fetch_response(Link(url)) for url in collector.search_scope.get_index_urls_locations(name)]
    links = [link for page in pages if page for link in parse_links(page)]
    hashes = {link.filename: link.hash for link in links if link.hash_name == "sha256"}
    return {file: value for file, value in hashes.items() if value and version_of(file) == Version(version)}


def make_entry(pin: str, files: Mapping[str, str], before: str = "") -> str:
    """Return the lines of a lock file for one package. ``before`` is its present entry."""
    if gone := set(re.findall(r"sha256:(\w+)", before)) - set(files.values()):
        raise SystemExit(
            f"scripts/lock.py: the index no longer has the file of {pin} with the hash {min(gone)}; "
            "find out why, then delete the entry"
        )
    hashes = sorted({value for file, value in files.items() if may_be_chosen(file)})
    if not hashes:
        raise SystemExit(f"scripts/lock.py: the index lists no file of {pin} for Linux with a SHA-256")
    return " \\\n".join([pin, *(f"    --hash=sha256:{value}" for value in hashes)])


def write(lock: Path, pins: set[str], entries: Mapping[str, str]) -> None:
    """Write a lock file, sorted by name."""
    lock.write_text(HEAD + "".join(f"{entries[pin]}\n" for pin in sorted(pins)))


def main() -> None:
    """Resolve all packages together, so that the files agree, and split the result."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--newest", action="store_true", help="take the newest versions that pyproject.toml allows")
    present = locked()
    kept = {} if parser.parse_args().newest else present
    extras = PROJECT["optional-dependencies"]
    shipped = [*PROJECT["dependencies"], *extras["pkcs11"]]
    everything = resolve([*shipped, *extras["test"], *BUILD_TOOLS], kept)
    build = resolve(BUILD_TOOLS, everything)
    run = resolve(shipped, everything) - build
    fuzz = set(extras["fuzz"])  # exact and without dependencies; only x86_64 could resolve it
    entries = {pin: make_entry(pin, published(pin), present.get(pin, "")) for pin in sorted(everything | fuzz)}
    write(BUILD, build, entries)
    write(RUN, run, entries)
    write(TEST, everything - build - run, entries)
    write(FUZZ, fuzz, entries)


if __name__ == "__main__":
    main()
