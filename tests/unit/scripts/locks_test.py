"""The lock files satisfy pyproject.toml, and each package is in one of them. ``scripts/lock.py`` creates them."""

from __future__ import annotations

import re
import tomllib
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

ROOT = Path(__file__).resolve().parents[3]
PROJECT = tomllib.loads((ROOT / "pyproject.toml").read_text())


def locked(name: str) -> dict[str, str]:
    """Return the versions of all packages with a hash."""
    return dict(re.findall(r"^(\S+)==(\S+) \\\n    --hash=sha256:", (ROOT / name).read_text(), re.MULTILINE))


BUILD, RUNTIME, TEST = map(locked, ("requirements-build.lock", "requirements.lock", "requirements-test.lock"))
FUZZ = locked("requirements-fuzz.lock")


@pytest.mark.parametrize(
    ("requirements", "versions"),
    [
        (PROJECT["build-system"]["requires"], BUILD),
        (PROJECT["project"]["dependencies"], RUNTIME),
        (PROJECT["project"]["optional-dependencies"]["test"], TEST),
        (PROJECT["project"]["optional-dependencies"]["fuzz"], FUZZ),
    ],
    ids=["build", "runtime", "test", "fuzz"],
)
def test_a_lock_file_satisfies_the_requirements_of_the_project(
    requirements: list[str], versions: dict[str, str]
) -> None:
    for requirement in map(Requirement, requirements):
        assert versions[canonicalize_name(requirement.name)] in requirement.specifier


def test_no_package_is_locked_twice() -> None:
    assert len(BUILD | RUNTIME | TEST | FUZZ) == len(BUILD) + len(RUNTIME) + len(TEST) + len(FUZZ)


def test_no_lock_file_names_an_index() -> None:
    for file in ROOT.glob("requirements*.lock"):
        assert "://" not in file.read_text()
