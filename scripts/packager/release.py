"""A release: one directory with caserver, its locked dependencies and Python. It runs from any place."""

from __future__ import annotations

import platform
import shutil
from importlib import metadata
from pathlib import Path

from scripts.packager import elf, notices
from scripts.packager.runtime import PYTHON, Runtime
from scripts.packager.tools import ROOT, run

_PROGRAM = "bin/caserver-python"  # `top` shows this name
_LIBRARY = f"lib/python{PYTHON}"
_PACKAGES = f"{_LIBRARY}/site-packages"
# Parts of the standard library that caserver does not use. Several would bring a further library with them.
_UNUSED = (
    *("__pycache__", "site-packages", "config-3*", "ensurepip", "venv", "idlelib", "turtle*", "pydoc_data"),
    *("test", "_test*", "_ctypes_test*", "_xxtest*", "xx*", "*tkinter*", "*sqlite3*", "*curses*", "readline*", "dbm"),
    *("_uuid.*", "macholib", "__phello__", "*.orig"),
)
_BUILD = "import os, sys; from setuptools import build_meta; os.chdir(sys.argv[1]); build_meta.build_wheel('dist')"


def build(release: Path, runtime: Runtime, scratch: Path) -> str:
    """Create the directory ``release``; return its version."""
    originals = _copy_python(release, runtime)
    _install_wheels(release / _PACKAGES, runtime, scratch)
    notices.write(release, (*map(runtime.origin, originals), *notices.of_wheels(release / _PACKAGES)))
    run("strip", "--strip-unneeded", *elf.binaries(release))
    elf.check(release)
    # No process then writes bytecode, or compares the times of files.
    options = ("-q", "-f", "-j0", "--invalidation-mode=unchecked-hash", "-s", release, "-p", "/")
    run(release / _PROGRAM, "-B", "-m", "compileall", *options, release / _LIBRARY)
    for each in (release, *release.rglob("*")):
        each.chmod(0o755 if each.is_dir() or each == release / _PROGRAM else 0o644)
    (own,) = metadata.distributions(name="caserver", path=[str(release / _PACKAGES)])
    return own.version


def _copy_python(release: Path, runtime: Runtime) -> list[Path]:
    """Copy Python and the libraries that it needs; return the originals of these binaries."""
    shutil.copytree(runtime.directory / _LIBRARY, release / _LIBRARY, ignore=shutil.ignore_patterns(*_UNUSED))
    (release / _PROGRAM).parent.mkdir()
    shutil.copy(runtime.program, release / _PROGRAM)
    # With this file, Python ignores PYTHONPATH, PYTHONHOME, the working directory and the packages of the user.
    paths = (_LIBRARY, f"{_LIBRARY}/lib-dynload", _PACKAGES)
    (release / f"{_PROGRAM}._pth").write_text("".join(f"../{each}\n" for each in paths))
    libraries: set[str] = set()
    while missing := elf.needed(elf.binaries(release)) - libraries:
        libraries |= missing
        for name in missing:
            shutil.copy(runtime.directory / "lib" / name, release / "lib")
    return [runtime.program, *((runtime.directory / "lib" / name).resolve() for name in libraries)]


def export(clone: Path, directory: Path) -> Path:
    """Write the last commit into a new directory. The files of a clone may hold secrets, above all those in configs/."""
    directory.mkdir(parents=True)
    files = ("pyproject.toml", "README.md", "caserver", "configs", "deploy")
    run("git", "-c", f"safe.directory={clone}", "-C", clone, "archive", f"--output={directory}.tar", "HEAD", *files)
    run("tar", "--extract", f"--file={directory}.tar", f"--directory={directory}")
    return directory


def _install_wheels(target: Path, runtime: Runtime, scratch: Path) -> None:
    """Install caserver and the locked dependencies, from the wheels for the oldest system."""
    pip = (runtime.program, "-I", "-m", "pip", "--disable-pip-version-check", "--no-input")
    install = (*pip, "install", "--no-deps", "--no-compile", "--no-build-isolation", "--use-pep517")
    run(*install, "--require-hashes", f"--requirement={ROOT}/requirements-build.lock")
    minors = range(int(elf.GLIBC.partition(".")[2]), 4, -1)
    tags = (*(f"manylinux_2_{minor}" for minor in minors), "manylinux2014", "manylinux2010", "manylinux1")
    place = (f"--target={target}", *(f"--platform={tag}_{platform.machine()}" for tag in tags))
    run(*install, *place, "--require-hashes", f"--requirement={ROOT}/requirements.lock")
    source = export(ROOT, scratch / "source")
    run(runtime.program, "-I", "-c", _BUILD, source)
    run(*install, *place, "--no-index", f"--find-links={source}/dist", "caserver")
    shutil.rmtree(target / "bin")  # they name the Python of the build
