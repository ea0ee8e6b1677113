"""The README, the tutorial and the guide for the HTTP API, each typed in one shell."""

from __future__ import annotations

import os
import random
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.testkit.manual import all_compared, compare, steps
from tests.testkit.processes.cluster import ROOT, dies_with_us

README = steps("../../README.md")
# A script is faster than a reader: it must wait for the processes that it has started or stopped.
AFTER = {
    "caserver server -dev": "until caserver roots -format=pem | grep -q BEGIN; do :; done",
    "caserver workload -service=api": "until [ -e web/cert.pem -a -e api/cert.pem ]; do sleep 0.1; done",
    "openssl s_server": "until (exec 3<>/dev/tcp/localhost/8443); do sleep 0.1; done",
    "kill $(jobs -p)": "wait",
    "bao server": "until curl -fs 127.0.0.1:8200/v1/sys/health; do sleep 0.1; done",
    "for n in 1 2 3; do\n": "for n in 1 2 3; do until (exec 3<>/dev/tcp/127.0.0.$n/8501); do sleep 0.1; done; done",
    "caserver doctor": "until caserver status; do :; done",
}
NEXT = "== next command =="


def typed(commands, directory):
    """Return the output and the exit code of each command."""
    network = (
        f"127.{random.randrange(1, 255)}.{random.randrange(255)}."  # of this test alone, so the usual ports are free
    )
    script = "trap 'jobs -p | xargs -r kill; wait' EXIT\n"
    for command in commands:
        script += f"{command}\necho '{NEXT}' $?\n"
        script += "".join(f"{{ {wait}; }} &> /dev/null\n" for start, wait in AFTER.items() if command.startswith(start))
    environ = {
        "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
        "TMPDIR": str(directory),
        "BAO_DEV_LISTEN_ADDRESS": f"{network}1:8200",
        "CASERVER_CLIENT_ADDR": f"{network}1",
        "CONSUL_HTTP_ADDR": f"{network}1:8500",  # admin.env replaces it
    }
    script = script.replace("127.0.0.", network).replace("localhost", f"{network}1")
    script = script.replace("caserver init", "unset CASERVER_CLIENT_ADDR; caserver init")
    printed = subprocess.run(
        dies_with_us(["timeout", "240", "bash", "-c", script]),
        cwd=directory,
        env=environ,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        check=False,
    ).stdout
    outputs = printed.split(NEXT)
    assert len(outputs) == len(commands) + 1, printed
    codes, _, texts = zip(*(each.partition("\n") for each in outputs[1:]), strict=True)
    return list(zip((outputs[0], *texts), map(int, codes), strict=False))


@pytest.mark.skipif(shutil.which("curl") is None, reason="needs Debian's package curl")
def test_the_tutorial_and_the_readme_show_what_the_commands_print(tmp_path):
    commands = steps("guides/getting-started.md")
    results = typed(commands, tmp_path)

    for command, (printed, code) in zip(commands, results, strict=True):
        assert (code != 0) == ("verification failed" in command.shown), f"{command}\n{printed}"
        # On a terminal, ls writes one line. Any server can lead.
        compare(command, " ".join(printed.split()) if command == "ls web" else printed, varying=r"leader|follower")
    last = {command: printed for command, (printed, _) in zip(commands, results, strict=True)}
    for command in steps("../../README.md#rotate-and-revoke"):
        compare(command, last.get(command, ""))
    all_compared("guides/getting-started.md")
    all_compared("../../README.md#rotate-and-revoke")


def type_and_compare(link, directory):
    commands = steps(link)
    for command, (printed, code) in zip(commands, typed(commands, directory), strict=True):
        assert code == 0, f"{command}\n{printed}"
        compare(command, printed)


@pytest.mark.skipif(shutil.which("curl") is None, reason="needs Debian's package curl")
def test_the_readme_starts_three_servers_gets_a_leaf_from_each_and_moves_to_vault(tmp_path):
    (tmp_path / ".venv").symlink_to(sys.prefix)

    type_and_compare("../../README.md#three-servers-one-file", tmp_path)

    all_compared("../../README.md#three-servers-one-file")


@pytest.mark.skipif(not all(map(shutil.which, ("curl", "jq"))), reason="needs Debian's packages curl and jq")
def test_curl_takes_the_ca_through_an_own_root_to_vault(tmp_path):
    type_and_compare("guides/http-api.md", tmp_path)

    all_compared("guides/http-api.md")


def test_the_readme_begins_with_scripts_that_exist():
    assert README[:2] == ["scripts/devcluster", "scripts/test"]
    assert all(os.access(ROOT / each, os.X_OK) for each in README[:2])
