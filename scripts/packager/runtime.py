"""The Python of the packages: conda-forge's build, which is optimized and runs on old systems."""

from __future__ import annotations

import json
import platform
from collections.abc import Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from scripts.packager import notices
from scripts.packager.elf import GLIBC
from scripts.packager.tools import FILES, BuildFailed, run

PYTHON = "3.15"
LOCK = FILES / "python.lock"
_PLATFORMS = {"x86_64": "linux-64", "aarch64": "linux-aarch64"}
_CREATE = ("micromamba", "create", "--yes", "--override-channels", "--channel=conda-forge")
_HEAD = "# Made by scripts/package --lock; do not edit. Machine, package of conda-forge, SHA-256.\n"
# OpenSSL reads its settings and modules below the prefix that is written into it. Only root may write there.
_PREFIX = "/usr/lib/caserver"


@dataclass(frozen=True, slots=True)
class Runtime:
    """An installed Python, and the packages that its files come from."""

    directory: Path
    records: list[dict[str, Any]]

    @property
    def program(self) -> Path:
        """Return the interpreter."""
        return self.directory / f"bin/python{PYTHON}"

    def origin(self, file: Path) -> notices.Component:
        """Return the package that has this file."""
        (record,) = (each for each in self.records if str(file.relative_to(self.directory)) in each["files"])
        directory = Path(record["extracted_package_dir"], "info/licenses")
        found = notices.read(directory.rglob("*"), directory)
        return notices.Component(record["name"], record["version"], record["license"], "conda-forge", found)


def _pin(record: Mapping[str, Any]) -> str:
    return f"{record['name']}={record['version']}={record['build']}"


def lock(scratch: Path) -> None:
    """Lock the newest builds of Python and its libraries."""
    lines = []
    for machine, name in _PLATFORMS.items():
        options = ("--dry-run", "--json", f"--prefix={scratch / name}", f"--platform={name}")
        plan = json.loads(run(*_CREATE, *options, f"python={PYTHON}", CONDA_OVERRIDE_GLIBC=GLIBC))
        lines += sorted(f"{machine} {_pin(each)} {each['sha256']}\n" for each in plan["actions"]["LINK"])
    LOCK.write_text(_HEAD + "".join(lines))


def install(directory: Path, lock_file: Path = LOCK) -> Runtime:
    """Install the locked Python for this machine."""
    rows = [line.split() for line in lock_file.read_text().splitlines() if not line.startswith("#")]
    hashes = {pin: digest for machine, pin, digest in rows if machine == platform.machine()}
    if not hashes:
        raise BuildFailed(f"there is no Python for {platform.machine()}; build on {' or '.join(_PLATFORMS)}")
    run(*_CREATE, "--no-deps", "--no-pyc", f"--prefix={directory}", f"--relocate-prefix={_PREFIX}", *hashes)
    # micromamba has compared each download with the hash in its record.
    records = [json.loads(each.read_text()) for each in directory.glob("conda-meta/*.json")]
    if differing := {(_pin(each), each["sha256"]) for each in records} ^ hashes.items():
        raise BuildFailed(f"{', '.join(sorted(dict(differing)))}: not the file that {lock_file.name} names")
    return Runtime(directory, records)
