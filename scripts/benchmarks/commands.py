"""Processor time of commands over HTTPS with a token, beside Consul's `connect ca get-config` against the same server.

All commands take turns in each round, so a busy machine slows them alike. It counts user and system time from the start of a
process to its end. Byte code is written first, as an installed package has it.
"""

from __future__ import annotations

import argparse
import statistics
import sys
import tempfile
from pathlib import Path

from tests.testkit.programs.consul import find_program
from tests.testkit.trials.command_site import CASERVER, COMMANDS, command_site

# The lowest possible time of a command that asks a server and then reads a certificate.
_WITH_LIBRARIES = "from caserver.cli import main; main(); import cryptography.x509, msgspec"


def run(options: argparse.Namespace) -> None:
    """Start one server from ``caserver init``, and print the median of each command."""
    if (consul := find_program()) is None:
        raise SystemExit("bench: Consul 1.8 is missing; scripts/consul downloads it")
    commands = {"Consul": [consul, "connect", "ca", "get-config"], "an empty Python": [sys.executable, "-c", ""]}
    commands |= {"roots, then importing cryptography and msgspec": [sys.executable, "-c", _WITH_LIBRARIES, "roots"]}
    commands |= {each: [CASERVER, *each.split()] for each in COMMANDS}
    with tempfile.TemporaryDirectory() as name, command_site(Path(name)) as site:
        _, *rounds = (
            {title: site.run(command).milliseconds for title, command in commands.items()}
            for _ in range(options.rounds + 1)
        )
    for title in commands:
        ratio = statistics.median(each[title] / each["Consul"] for each in rounds)
        print(f"{statistics.median(each[title] for each in rounds):5.0f} ms  {ratio:4.1f} times Consul  {title}")
