"""Runs the programs that build the packages."""

from __future__ import annotations

import os
import shlex
import subprocess
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
FILES = ROOT / "deploy" / "package"


class BuildFailed(Exception):
    """The packages cannot be built. The message is printed as it is."""


def run(*command: str | Path, **variables: str) -> str:
    """Return the output of a program; BuildFailed with its messages."""
    words = [str(each) for each in command]
    try:
        done = subprocess.run(words, env=os.environ | variables, capture_output=True, text=True, check=False)
    except FileNotFoundError as exc:
        raise BuildFailed(
            f"{words[0]} is not on the PATH; `caserver help packages` names the tools of the build"
        ) from exc
    if done.returncode:
        raise BuildFailed(f"`{shlex.join(words)[:300]}` failed:\n{done.stdout[-2000:]}{done.stderr[-4000:]}")
    return done.stdout
