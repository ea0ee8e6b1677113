"""Builds the wheel and installs it on hosts with systemd, as the manual says."""

from __future__ import annotations

import re
import shutil
import subprocess
import sys
from pathlib import Path

from tests.testkit.manual import blocks
from tests.testkit.processes.cluster import ROOT
from tests.testkit.processes.hosts import PYTHON, Host, with_our_python
from tests.testkit.processes.reader import copy_packages

DOCTOR = "caserver connect ca doctor"
BUILD = "import sys; from setuptools import build_meta; build_meta.build_wheel(sys.argv[1])"
Site = dict[str, Host]


def install_wheel(site: Site, source: Path) -> None:
    """Install a wheel into the shared /opt. The hosts reach no index, so the locked dependencies are copies of ours."""
    ((create, *_, link),), first = blocks("guides/install.md#with-pip"), site["ca1"]
    shutil.copytree(ROOT / "caserver", source / "caserver", ignore=shutil.ignore_patterns("__pycache__"))
    for name in ("pyproject.toml", "README.md"):
        shutil.copy(ROOT / name, source)
    subprocess.run([sys.executable, "-c", BUILD, "dist"], cwd=source, check=True, capture_output=True)
    shutil.copy(*source.glob("dist/*.whl"), first.path("/tmp"))  # noqa: S108 - of the host
    first.run(with_our_python(create))
    locked = re.findall(r"^([\w.-]+)==", (ROOT / "requirements.lock").read_text(), re.MULTILINE)
    copy_packages(locked, first.path(f"/opt/caserver/lib/{PYTHON}/site-packages"))
    first.run("chmod -R a+rX /opt/caserver; /opt/caserver/bin/pip install --no-index /tmp/*.whl")
    for host in site.values():
        host.run(link)
