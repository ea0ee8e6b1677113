"""The lock files satisfy pyproject.toml, and each package is in one of them. ``scripts/lock.py`` creates them."""

from __future__ import annotations

import re
import tomllib
from pathlib import Path

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from scripts import lock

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
        (PROJECT["project"]["optional-dependencies"]["pkcs11"], RUNTIME),
        (PROJECT["project"]["optional-dependencies"]["test"], TEST),
        (PROJECT["project"]["optional-dependencies"]["fuzz"], FUZZ),
    ],
    ids=["build", "runtime", "pkcs11", "test", "fuzz"],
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


def test_the_lock_files_were_made_for_the_pythons_of_the_project() -> None:
    assert PROJECT["project"]["requires-python"] == f">={lock.PYTHONS[0]}"
    for file in ROOT.glob("requirements*.lock"):
        assert file.read_text().startswith(lock.HEAD)


@pytest.mark.parametrize(
    ("ending", "is_locked"),
    [
        (".tar.gz", True),
        ("-py2.py3-none-any.whl", True),
        ("-py3-none-manylinux1_x86_64.whl", True),
        ("-cp39-abi3-manylinux_2_28_x86_64.whl", True),
        ("-cp311-abi3-manylinux_2_99_aarch64.whl", True),
        ("-cp315-cp315-manylinux2014_x86_64.manylinux_2_17_x86_64.whl", True),
        ("-cp314-cp314-musllinux_1_2_aarch64.whl", True),
        ("-cp313-cp313-manylinux_2_28_x86_64.whl", False),
        ("-cp399-abi3-manylinux_2_28_x86_64.whl", False),
        ("-pp311-pypy311_pp73-manylinux_2_28_x86_64.whl", False),
        ("-cp314-cp314-macosx_10_13_x86_64.whl", False),
    ],
)
def test_an_entry_has_every_file_that_pip_may_choose(ending: str, is_locked: bool) -> None:
    entry = lock.make_entry("a==1", {"a-1.zip": "00", f"a-1{ending}": "11"})

    assert ("--hash=sha256:11" in entry) == is_locked


def test_a_locked_file_that_has_changed_is_not_accepted() -> None:
    before = lock.make_entry("a==1", {"a-1.tar.gz": "00"})

    with pytest.raises(SystemExit, match="a==1 with the hash 00"):
        lock.make_entry("a==1", {"a-1.tar.gz": "11"}, before)
