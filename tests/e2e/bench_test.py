"""Short runs of ``scripts/bench`` with real servers."""

from __future__ import annotations

import json
import os
import shutil
import subprocess
import sys
from itertools import product
from pathlib import Path

import pytest

from tests.testkit.processes import netns
from tests.testkit.processes.cluster import ROOT
from tests.testkit.programs import softhsm
from tests.testkit.programs.consul import find_program
from tests.testkit.programs.helm import NEEDS_HELM
from tests.testkit.programs.kubernetes import missing_programs
from tests.testkit.programs.new_openssl import needs_new_openssl
from tests.testkit.trials.command_site import DAILY, OTHERS

pytestmark = pytest.mark.story


def bench(*arguments: str) -> str:
    """Run a benchmark and return what it prints."""
    command = [sys.executable, "-m", "scripts.benchmarks", *arguments]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.mark.skipif(shutil.which("wrk") is None, reason="no wrk; scripts/bench compare installs it")
def test_new_leaves_and_signed_csrs_are_measured(tmp_path: Path) -> None:
    softhsm.require()
    report = tmp_path / "report.json"
    options = ["--rounds=1", "--seconds=1", "--connections=4", "--work=new-leaf", "--work=sign", f"--json={report}"]

    bench("compare", *options, "--clients=25", "--names", "--hsm", "--without=consul", "--without=cfssl")

    rows = json.loads(report.read_text())["rows"]
    measured = {(row["work"], row["target"]) for row in rows if row["rate"] > 0}
    peers = product(["sign"], ("OpenBao durable", "OpenBao no-store"))
    assert measured == {*product(("new-leaf", "sign"), ("caserver", "names", "SoftHSM")), *peers}
    signing = {row["target"]: row for row in rows if row["work"] == "sign"}
    durable = signing["OpenBao durable"]
    assert durable["cpu_ratio"]["median"] == pytest.approx(durable["cpu_us"] / signing["caserver"]["cpu_us"])


@pytest.mark.skipif(bool(missing_programs()), reason=f"needs {missing_programs()}")
def test_one_signer_and_two_answer_all_waiting_requests() -> None:
    _, _, *rows = bench("pods", "--requests=10", "--rounds=1").splitlines()

    assert [(row.split()[0], int(row.split()[-1]) >= 10) for row in rows] == [("1", True), ("2", True)]


@NEEDS_HELM
@pytest.mark.skipif(bool(missing_programs()), reason=f"needs {missing_programs()}")
def test_checked_secrets_in_several_namespaces_follow_a_rotation() -> None:
    if reason := netns.unavailable():
        pytest.skip(reason)

    _, _, *rows, memory = bench("secrets", "--secrets=6", "--namespaces=2", "--check", "--rounds=1").splitlines()

    assert [int(row.split()[-1]) >= 6 for row in rows] == [True] * 3
    assert memory.endswith(" MB")


@needs_new_openssl
@pytest.mark.skipif(shutil.which("wrk") is None, reason="no wrk; scripts/bench compare installs it")
def test_leaves_below_an_mldsa_root_are_measured() -> None:
    _, _, *rows, _ = bench("mldsa", "--rounds=1", "--seconds=1", "--connections=4", "--clients=5").splitlines()

    assert [int(row[26:35]) > 0 for row in rows] == [True] * 5


@pytest.mark.skipif(find_program() is None, reason="no Consul 1.8 client; scripts/consul downloads one")
def test_commands_are_measured_beside_consul() -> None:
    rows = [row.split(maxsplit=5) for row in bench("commands", "--rounds=1").splitlines()]

    measured = {title for milliseconds, *_, title in rows if int(milliseconds) > 0}
    assert measured == {"Consul", "an empty Python", *DAILY, *OTHERS}


def test_a_rotation_reaches_every_waiting_client() -> None:
    assert "100 clients" in bench("waiters", "--clients=100")


def test_every_host_of_a_fleet_gets_its_leaves_with_this_release_and_the_former_one() -> None:
    printed = bench("fleet", "--hosts", "5", "--seconds=1", "--window=0", "--former", "--slow-leader=0.5")

    phases = [line[:12].strip() for line in printed.partition("Means of")[0].splitlines() if line[:1].islower()]
    assert phases == ["no hosts", "cold start", "at rest", "rotation", "revocation"] * 2
    ours, theirs = (line.split() for line in printed.splitlines() if line.startswith("rotation  "))
    assert (ours[-2], theirs[-2]) == ("5", "5")  # reports
    assert "0.5.0, 5 hosts; csr_max_per_second = 300" in printed
    assert printed.count("Longest hold of the leader's loop ") == 4
    assert printed.count("; last report at ") == 6  # three steps of each release
    assert printed.splitlines()[-1].startswith("most memory of a server")


@pytest.mark.skipif(os.geteuid() != 0 or not shutil.which("nginx"), reason="needs nginx and root")
def test_a_revocation_of_real_agents_is_timed() -> None:
    assert bench("revoke", "--rounds=1", "--kind=check").split()[:3] == ["check", "this", "release"]


def test_fleets_of_two_sizes_are_compared_with_the_same_settings() -> None:
    printed = bench("fleet", "--hosts", "2", "4", "--cold-only", "--one-core", "--set=csr_max_per_second=99")

    assert printed.count("hosts; csr_max_per_second = 99") == 2
    assert printed.splitlines()[-1].startswith("cold start")
    assert printed.splitlines()[-1].count("x") == 3


def test_growth_is_printed_and_drawn(tmp_path: Path) -> None:
    figures, plots = tmp_path / "growth.json", tmp_path / "growth.svg"

    printed = bench("growth", "--most=10", f"--json={figures}", f"--svg={plots}")

    curves = {curve["name"]: curve["points"] for curve in json.loads(figures.read_text())["curves"]}
    assert [size for size, _ in curves["leaf"]] == [1, 3, 5]
    assert [size for size, _ in curves["waiting_last"]] == [10]
    assert "New leaf, ms, by servers" in printed
    assert "ms, by servers" in plots.read_text()
