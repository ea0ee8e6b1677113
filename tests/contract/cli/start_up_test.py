"""Modules that small commands load, and a closed standard output."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.testkit.processes.cluster import ROOT

HEAVY = {"aiohttp", "cryptography", "pysyncobj", "structlog"}


def test_the_client_loads_no_engine() -> None:
    code = "import sys, caserver.client; print(*{name.partition('.')[0] for name in sys.modules})"
    done = subprocess.run([sys.executable, "-c", code], check=True, capture_output=True, text=True, cwd=ROOT)

    assert "caserver" in done.stdout.split()
    assert not set(done.stdout.split()) & {"pysyncobj", "hvac", "prometheus_client"}


@pytest.mark.parametrize("words", [["version"], ["connect", "ca", "roots", "-http-addr=127.0.0.1:1"]])
def test_small_commands_load_nothing_heavy(words: list[str]) -> None:
    code = "import sys; from caserver.cli import main; main(sys.argv[1:], {}); print(*sys.modules, file=sys.stderr)"

    done = subprocess.run([sys.executable, "-c", code, *words], capture_output=True, text=True, check=True)

    loaded = {name.partition(".")[0] for name in done.stderr.split()}
    assert not loaded & HEAVY


@pytest.mark.parametrize("name", ["status", "roots", "hosts", "rotate"])
def test_a_daily_command_over_https_loads_no_slow_library_and_no_other_command(name: str) -> None:
    code = "import sys; from caserver.cli import main; main(sys.argv[1:], {}); print(*sys.modules)"
    words = [name, "-http-addr=https://127.0.0.1:1"]

    loaded = set(
        subprocess.run([sys.executable, "-c", code, *words], capture_output=True, text=True, check=True).stdout.split()
    )

    assert "caserver.pki.tls" in loaded
    assert not loaded & {*HEAVY, "asyncio", "msgspec", "caserver.cli.init", "caserver.cli.agent"}


@pytest.mark.parametrize(
    ("words", "is_usual"), [("version", False), ("workload", True), ("signer -config-file=missing.hcl", True)]
)
def test_garbage_is_always_collected_and_rarely_only_in_short_commands(words: str, is_usual: bool) -> None:
    code = "import gc; usual = gc.get_threshold(); from caserver.cli import main; main(); "
    code += "print(gc.isenabled(), gc.get_threshold() == usual)"

    done = subprocess.run([sys.executable, "-c", code, *words.split()], capture_output=True, text=True, check=True)

    assert done.stdout.endswith(f"True {is_usual}\n")


def test_a_single_server_loads_no_library_for_peers_vault_or_clients() -> None:
    code = "import sys, caserver.cli; from caserver.server.daemon import daemon; print(*sys.modules)"

    done = subprocess.run([sys.executable, "-c", code], check=True, capture_output=True, text=True, cwd=ROOT)

    assert "caserver.server.daemon.daemon" in done.stdout.split()
    assert not set(done.stdout.split()) & {"aiohttp", "hvac", "requests", "http.client", "importlib.metadata"}


def test_a_closed_standard_output_gives_no_traceback() -> None:
    reading, writing = os.pipe()
    os.close(reading)
    try:
        done = subprocess.run(
            [sys.executable, "-m", "caserver", "version"], check=False, stdout=writing, stderr=subprocess.PIPE
        )
    finally:
        os.close(writing)

    assert (done.returncode, done.stderr) == (1, b"")


@pytest.mark.parametrize("unbuffered", ["", "1"])
def test_a_full_disk_below_standard_output_gives_an_error(unbuffered: str) -> None:
    with Path("/dev/full").open("w") as full:
        command, environ = [sys.executable, "-m", "caserver", "version"], {**os.environ, "PYTHONUNBUFFERED": unbuffered}
        done = subprocess.run(command, check=False, stdout=full, stderr=subprocess.PIPE, env=environ, text=True)

    assert (done.returncode, done.stderr) == (1, "Cannot write the output: No space left on device\n")


def test_a_missing_standard_output_gives_an_error() -> None:
    command = ["sh", "-c", '"$0" -m caserver version >&-', sys.executable]
    done = subprocess.run(command, check=False, capture_output=True, text=True)

    assert (done.returncode, done.stderr) == (1, "Cannot write the output: Bad file descriptor\n")
