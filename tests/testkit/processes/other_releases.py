"""Runs other releases of caserver beside this one: a real one from the history, or this one with changes."""

from __future__ import annotations

import shutil
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import NamedTuple

import pytest

from tests.testkit.processes.cluster import ROOT


class PastRelease(NamedTuple):
    """A published release. ``level`` is its highest cluster level."""

    version: str
    commit: str
    level: int


V0_1 = PastRelease("0.1.0", "41916ca", 1)  # the first release that can run beside this one
V0_2 = PastRelease("0.2.0", "466be13d", 2)
V0_3 = PastRelease("0.3.0", "f4e6f40e", 3)
V0_4 = PastRelease("0.4.0", "5eabc7d1", 4)
V0_5 = PastRelease("0.5.0", "badd11bf", 5)
FORMER = V0_5  # the latest one; a test that needs a trait of one release names its version
INSTALLATIONS = Path(sys.prefix, "releases")


def installed(commit: str) -> dict[str, str]:
    """Return the variables that make Python run a commit. It is installed once, and shares the dependencies of this release."""
    git = ["git", "-c", f"safe.directory={ROOT}", "-C", str(ROOT)]
    if not shutil.which("git") or subprocess.call([*git, "cat-file", "-e", commit], stderr=subprocess.DEVNULL):
        pytest.skip(f"needs git and a clone whose history has commit {commit}")
    target = INSTALLATIONS / subprocess.check_output([*git, "rev-parse", commit], text=True).strip()
    if not target.exists():
        INSTALLATIONS.mkdir(exist_ok=True)
        with tempfile.TemporaryDirectory(dir=INSTALLATIONS) as directory:
            source, built = Path(directory, "source.tar"), Path(directory, "built")
            files = ["pyproject.toml", "README.md", "caserver", "configs", "deploy"]
            subprocess.check_call([*git, "archive", "--prefix=source/", f"--output={source}", commit, *files])
            options = ["--quiet", "--no-index", "--no-deps", "--no-build-isolation", f"--target={built}"]
            subprocess.check_call([sys.executable, "-m", "pip", "install", *options, source])
            try:
                built.rename(target)
            except OSError:
                if not target.exists():  # otherwise another worker was faster
                    raise
    return _variables(target)


def altered(directory: Path, version: str, file: str, old: str, new: str) -> dict[str, str]:
    """Build another release by one change of this one, and return the variables that make Python run it."""
    bytecode = shutil.ignore_patterns("__pycache__")  # other tests write it meanwhile
    changed = shutil.copytree(ROOT / "caserver", directory / "caserver", ignore=bytecode) / file
    assert old in changed.read_text()
    changed.write_text(changed.read_text().replace(old, new))
    (directory / "caserver.egg-info").write_text(f"Metadata-Version: 2.1\nName: caserver\nVersion: {version}\n")
    return _variables(directory)


def _variables(directory: Path) -> dict[str, str]:
    return {"PYTHONPATH": str(directory), "PYTHONSAFEPATH": "1"}  # otherwise the working directory comes first
