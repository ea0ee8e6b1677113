"""Modules that small commands load, and a closed standard output."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.testkit.doubles.scripted import scripted_server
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
    assert not loaded & {*HEAVY, "asyncio", "msgspec", "caserver.cli.setup.init", "caserver.cli.programs.agent"}


def collecting(words: str, before: str = "", run: str = "main()") -> list[str]:
    """Return a program that runs a command, and prints whether garbage is collected, and whether as often as before."""
    code = f"import gc\nfrom caserver.cli import main\n{before}\nusual = gc.get_threshold()\n{run}\n"
    return [sys.executable, "-c", code + "print(gc.isenabled(), gc.get_threshold() == usual)", *words.split()]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("command", "is_usual"),
    [
        (collecting("version"), False),
        (collecting("workload"), True),
        (collecting("signer -config-file=missing.hcl"), True),
        (collecting("status -watch -ca-file=missing.pem -http-addr=https://127.0.0.1:1"), True),
        (collecting("version", run="main(); from caserver.cli.frame.waiting import pause; pause(0)"), True),
        (collecting("", before="gc.set_threshold(99)", run="main(['workload'], {})"), True),
    ],
    ids=["short", "workload", "signer", "watch", "waiting", "inside another program"],
)
def test_garbage_is_always_collected_and_rarely_only_in_short_commands(command: list[str], is_usual: bool) -> None:
    done = subprocess.run(command, capture_output=True, text=True, check=True)

    assert done.stdout.endswith(f"True {is_usual}\n")


def test_the_command_for_the_page_collects_garbage_as_usual() -> None:
    with scripted_server() as server:
        server.answers('{"Datacenter": "dc1"}')
        command = collecting(f"ui -no-browser -http-addr={server.address}")
        with subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, text=True) as process:
            assert process.stdout.readline()
            process.terminate()
            assert process.stdout.read().endswith("True True\n")


def test_a_single_server_loads_the_code_for_devices_but_none_for_peers_vault_or_clients() -> None:
    code = "import sys, caserver.cli; from caserver.server.daemon import daemon; print(*sys.modules)"

    done = subprocess.run([sys.executable, "-c", code], check=True, capture_output=True, text=True, cwd=ROOT)

    assert "caserver.server.daemon.daemon" in done.stdout.split()
    assert not set(done.stdout.split()) & {"aiohttp", "hvac", "requests", "http.client", "importlib.metadata"}
    # A follower first uses its device when it takes over. By then, an upgrade may have replaced the files.
    assert {f"caserver.server.providers.pkcs11.{each}" for each in ("device", "provider")} <= set(done.stdout.split())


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
