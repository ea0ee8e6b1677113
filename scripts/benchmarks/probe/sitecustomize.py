"""Runs in each server of ``scripts/bench fleet``, of any release: adds a byte to a file for each full garbage collection."""

# ruff: noqa: INP001 - Python finds this file by PYTHONPATH

import gc
import os
from collections.abc import Mapping
from pathlib import Path

_OLDEST = 2


def _note(phase: str, info: Mapping[str, int]) -> None:
    if phase == "stop" and info["generation"] == _OLDEST:
        with Path(os.environ["FULL_COLLECTIONS"]).open("a") as file:
            file.write(".")


gc.callbacks.append(_note)
