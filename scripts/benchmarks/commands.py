"""Processor time of commands over HTTPS with a token, beside Consul's `connect ca get-config` against the same server.

All commands take turns in each round, so a busy machine slows them alike. It counts user and system time from the start of a
process to its end. Byte code is written first, as an installed package has it.
"""

from __future__ import annotations

import argparse
import os
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Mapping, Sequence
from pathlib import Path

from tests.testkit.processes.cluster import LOOPBACK, dies_with_us, free_ports
from tests.testkit.programs.consul import find_program

CASERVER = str(Path(sys.executable).with_name("caserver"))
ROTATIONS = 2  # so that the commands meet several roots and cross-signed certificates
COMMANDS = (
    *("version", "connect ca get-config", "config", "status", "roots", "hosts", "services", "cluster", "partners"),
    *("tokens", "invite -service=web", "cert web", "backup backup.snap", "rotate -dry-run", "doctor"),
    *("cert web -cert-out=web.crt -key-out=web.key", "connect ca roots"),
)


def processor_time(command: Sequence[str], directory: Path, environ: Mapping[str, str]) -> float:
    """Return the milliseconds that one run takes."""
    with tempfile.TemporaryFile() as printed:
        process = subprocess.Popen(command, cwd=directory, env=environ, stdout=printed, stderr=printed)
        _, status, usage = os.wait4(process.pid, 0)
        process.returncode = os.waitstatus_to_exitcode(status)
        if process.returncode:
            printed.seek(0)
            raise SystemExit(f"bench: {' '.join(command)} has failed:\n{printed.read().decode()}")
    return (usage.ru_utime + usage.ru_stime) * 1e3


def run(options: argparse.Namespace) -> None:
    """Start one server from ``caserver init``, and print the median of each command."""
    if (consul := find_program()) is None:
        raise SystemExit("bench: Consul 1.8 is missing; scripts/consul downloads it")
    commands = {"Consul": [consul, "connect", "ca", "get-config"], "an empty Python": [sys.executable, "-c", ""]}
    commands |= {each: [CASERVER, *each.split()] for each in COMMANDS}
    ports = dict(zip(("https", "http", "server", "forward"), free_ports(4), strict=True))
    environ = {
        "PATH": os.defpath,
        "CONSUL_HTTP_ADDR": f"https://{LOOPBACK}:{ports['https']}",
        "CONSUL_CACERT": "cluster/https-ca.pem",
        "CONSUL_HTTP_TOKEN_FILE": "cluster/management.token",
    }
    with tempfile.TemporaryDirectory() as name:
        directory, listen = Path(name), [f"-{kind}-port={port}" for kind, port in ports.items()]
        processor_time([CASERVER, "init", "-out=cluster", *listen, f"ca1={LOOPBACK}"], directory, {})
        start = dies_with_us([CASERVER, "server", "-config-file=cluster/ca1/agent.hcl"])
        with subprocess.Popen(start, cwd=directory, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as server:
            try:
                ready = f"until {CASERVER} cert web; do sleep 0.2; done"
                processor_time(["timeout", "60", "sh", "-c", ready], directory, environ)
                for _ in range(ROTATIONS):
                    processor_time([CASERVER, "rotate"], directory, environ)
                _, *rounds = (
                    {title: processor_time(command, directory, environ) for title, command in commands.items()}
                    for _ in range(options.rounds + 1)
                )
            finally:
                server.terminate()
    for title in commands:
        ratio = statistics.median(each[title] / each["Consul"] for each in rounds)
        print(f"{title:46}{statistics.median(each[title] for each in rounds):5.0f} ms  {ratio:4.1f} times Consul")
