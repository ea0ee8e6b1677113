"""The package installs and runs outside the repository, with its manual."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

ROOT = Path(__file__).resolve().parents[3]
BUILD = "import sys; from setuptools import build_meta; getattr(build_meta, sys.argv[1])(sys.argv[2])"


def run(*arguments: str, directory: Path, **environ: str) -> str:
    command = [sys.executable, *arguments]
    env = {**{name: value for name, value in os.environ.items() if name != "PYTHONPATH"}, **environ}
    done = subprocess.run(command, cwd=directory, env=env, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


def test_a_wheel_from_the_source_archive_runs_elsewhere(tmp_path: Path) -> None:
    source, built, installed = (tmp_path / name for name in ("source", "built", "installed"))
    source.mkdir()  # the build writes into its directory
    for pattern in re.findall(r"^!(.+)$", (ROOT / ".dockerignore").read_text(), re.MULTILINE):  # as for the image
        for path in ROOT.glob(pattern):
            copy = source / path.relative_to(ROOT)
            copy.parent.mkdir(exist_ok=True)
            if path.is_dir():
                shutil.copytree(path, copy, symlinks=True, ignore=shutil.ignore_patterns("__pycache__"))
            else:
                shutil.copy(path, copy)
    run("-c", BUILD, "build_sdist", str(built), directory=source)
    (archive,) = built.glob("caserver-*.tar.gz")
    run("-m", "tarfile", "-e", str(archive), str(tmp_path), directory=tmp_path)
    run("-c", BUILD, "build_wheel", str(built), directory=tmp_path / archive.name.removesuffix(".tar.gz"))
    (wheel,) = built.glob("caserver-*.whl")
    run("-m", "pip", "install", "--quiet", "--no-deps", "--target", str(installed), str(wheel), directory=tmp_path)

    assert "caserver help PAGE" in run("-m", "caserver", "help", directory=tmp_path, PYTHONPATH=str(installed))
    where = run("-c", "import caserver; print(caserver.__file__)", directory=tmp_path, PYTHONPATH=str(installed))
    assert Path(where.strip()).is_relative_to(installed)
    source_docs, installed_docs = (each / "caserver" / "docs" for each in (ROOT, installed))
    assert {page.relative_to(source_docs) for page in source_docs.rglob("*")} == {
        page.relative_to(installed_docs) for page in installed_docs.rglob("*")
    }

    def shown(name: str) -> str:
        return run("-m", "caserver", "help", name, directory=tmp_path, PYTHONPATH=str(installed))

    patterns = (
        "configs/*",
        "deploy/caserver*",
        "deploy/ansible/*",
        "deploy/monitoring/*",
        "deploy/vault/*",
        "deploy/examples/**/*",
    )
    files = [path for each in patterns for path in ROOT.glob(each) if path.is_file() and path.suffix != ".pyc"]
    assert (shown("configs") + shown("deploy/")).split() == sorted(str(path.relative_to(ROOT)) for path in files)
    assert shown("deploy/monitoring/dashboard.json") == (ROOT / "deploy/monitoring/dashboard.json").read_text()
