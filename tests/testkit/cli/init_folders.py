"""Runs ``caserver init``, and reads the folders that it writes."""

from __future__ import annotations

import json
import subprocess

from caserver.cli import main
from caserver.server.config.agent_config import AgentConfig

PORTS = ("http", "https", "server", "forward")


def loaded(folder):
    return AgentConfig.load([str(folder / "agent.hcl")], flags={}, environ={}, hostname="other")


def sourced(out, program="sh"):
    shell = subprocess.run(
        [program, "-euc", '. "$0"; env -0', out / "admin.env"], env={}, capture_output=True, check=True
    )
    return dict(each.split("=", 1) for each in shell.stdout.decode().split("\0") if each)


def initialized(capsys, out, *words):
    """Run init with -format=json; return the document, which must name each new file and have no secret."""
    before = {each: each.read_bytes() for each in out.rglob("*") if each.is_file()}
    assert main(["init", "-format=json", f"-out={out}", *words], {}) == 0
    printed = capsys.readouterr().out
    found = json.loads(printed)
    changed = [each for each in out.rglob("*") if each.is_file() and before.get(each) != each.read_bytes()]
    assert (found["Changed"], found["Directory"], found["Written"]) == (True, str(out), sorted(map(str, changed)))
    for each in (*out.rglob("cluster_secret"), out / "management.token"):
        assert each.read_text().strip() not in printed
    return found


def contents(directory):
    return {each: each.is_file() and each.read_bytes() for each in directory.rglob("*")}
