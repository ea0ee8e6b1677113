"""A release: one directory with caserver, its locked dependencies and Python. It runs from any place."""

from __future__ import annotations

import platform
import re
import shutil
from collections.abc import Iterator
from importlib import metadata
from pathlib import Path

from scripts.packager import elf
from scripts.packager.runtime import PYTHON, Component, Runtime
from scripts.packager.tools import ROOT, run

BUNDLED = "BUNDLED.txt"
_PROGRAM = "bin/caserver-python"  # `top` shows this name
_LIBRARY = f"lib/python{PYTHON}"
_PACKAGES = f"{_LIBRARY}/site-packages"
# Parts of the standard library that caserver does not use. Several would bring a further library with them.
_UNUSED = (
    *("__pycache__", "site-packages", "config-3*", "ensurepip", "venv", "idlelib", "turtle*", "pydoc_data"),
    *("test", "_test*", "_ctypes_test*", "_xxtest*", "xx*", "*tkinter*", "*sqlite3*", "*curses*", "readline*", "dbm"),
)
_BUILD = "import os, sys; from setuptools import build_meta; os.chdir(sys.argv[1]); build_meta.build_wheel('dist')"
_HEAD = """\
This release of caserver contains the following software. The updates of your system do not reach it: a security update
of any of them needs a new package of caserver. Their licences are in licences/ and in each *.dist-info of the release.

"""


def build(release: Path, runtime: Runtime, scratch: Path) -> str:
    """Create the directory ``release``; return its version."""
    originals = _copy_python(release, runtime)
    _install_wheels(release / _PACKAGES, runtime, scratch)
    elf.check(release)
    # No process then writes bytecode, or compares the times of files.
    options = ("-q", "-f", "-j0", "--invalidation-mode=unchecked-hash", "-s", release, "-p", "/")
    run(release / _PROGRAM, "-B", "-m", "compileall", *options, release / _LIBRARY)
    components = set(_of_wheels(release / _PACKAGES))
    for component, licences in dict(map(runtime.origin, originals)).items():
        components.add(component)
        shutil.copytree(licences, release / "licences" / component.name)
    rows = [f"{each.name:22} {each.version:14} {each.source:28} {each.licence}\n" for each in components]
    (release / BUNDLED).write_text(_HEAD + "".join(sorted(rows, key=str.lower)))
    for each in (release, *release.rglob("*")):
        each.chmod(0o755 if each.is_dir() or each == release / _PROGRAM else 0o644)
    (own,) = metadata.distributions(name="caserver", path=[str(release / _PACKAGES)])
    return own.version


def _copy_python(release: Path, runtime: Runtime) -> list[Path]:
    """Copy Python and the libraries that it needs; return the originals of these binaries."""
    shutil.copytree(runtime.directory / _LIBRARY, release / _LIBRARY, ignore=shutil.ignore_patterns(*_UNUSED))
    (release / _PROGRAM).parent.mkdir()
    run("strip", "--strip-debug", "-o", release / _PROGRAM, runtime.program)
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


def _of_wheels(directory: Path) -> Iterator[Component]:
    """Yield the Python packages, and the libraries that are linked into them, as far as they declare those."""
    for each in metadata.distributions(path=[str(directory)]):
        if each.name == "caserver":
            continue
        found = each.metadata
        classified = [one.rpartition(" :: ")[2] for one in found.get_all("Classifier", []) if one.startswith("License")]
        licences = [
            *found.get_all("License-Expression", []),
            *classified,
            *found.get_all("License", []),
            "see its files",
        ]
        yield Component(each.name, each.version, licences[0].splitlines()[0], "wheel")
        for file in each.files or ():
            if file.suffix == ".so":
                for version in set(re.findall(rb"\0OpenSSL (\d+\.\d+\.\d+) \d+ \w{3} \d{4}\0", file.read_binary())):
                    yield Component("openssl", version.decode(), "Apache-2.0", f"part of {each.name}")
