"""Finds the libraries that programs and modules need, from the bundle and from the system."""

from __future__ import annotations

import re
from collections.abc import Iterable
from pathlib import Path

from scripts.packager.tools import BuildFailed, run

GLIBC = "2.28"  # of RHEL 8 and Debian 10
# The newest versions of symbols that such a system has; they are those of the wheel tag manylinux_2_28.
_NEWEST = {"GLIBC": GLIBC, "GLIBCXX": "3.4.24", "CXXABI": "1.3.11", "GCC": "7.0.0"}
_OF_THE_SYSTEM = re.compile(r"(lib(c|m|dl|rt|util|pthread|gcc_s|stdc\+\+)|ld-linux-[\w-]+)\.so\.\d")


def binaries(directory: Path) -> list[Path]:
    """Return all programs and libraries below a directory."""
    return [each for each in sorted(directory.rglob("*")) if each.is_file() and _is_elf(each)]


def _is_elf(file: Path) -> bool:
    with file.open("rb") as content:
        return content.read(4) == b"\x7fELF"


def needed(files: Iterable[Path]) -> set[str]:
    """Return the names of the libraries that these files need, apart from those that every system has."""
    names = re.findall(r"\(NEEDED\).*\[(.+)\]", run("readelf", "--wide", "--dynamic", *files, LC_ALL="C"))
    return {each for each in names if not _OF_THE_SYSTEM.fullmatch(each)}


def check(directory: Path) -> None:
    """BuildFailed if a file below a directory would not load on the oldest system."""
    files, faults = binaries(directory), []
    for file in files:
        name = file.relative_to(directory)
        faults += [f"{name} needs {each}" for each in sorted(needed([file]) - {other.name for other in files})]
        versions = run("readelf", "--wide", "--version-info", file, LC_ALL="C")
        for family, version in sorted(set(re.findall(r"Name: ([A-Z]+)_([\d.]+) +Flags", versions))):
            if family in _NEWEST and _numbers(version) > _numbers(_NEWEST[family]):
                faults.append(f"{name} needs {family} {version}")
    if faults:
        raise BuildFailed("\n".join([f"a system with glibc {GLIBC} cannot run this release:", *faults]))


def _numbers(version: str) -> list[int]:
    return [int(each) for each in version.split(".")]
