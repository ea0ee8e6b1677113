"""Processor time of commands over HTTPS with a token, beside Consul's `connect ca get-config` against the same server.

All commands take turns in each round, so a busy machine slows them alike. It counts user and system time from the start of a
process to its end. Byte code is written first, as an installed package has it.

Only daily commands that do not load the certificate library have a budget; ``docs/development.md`` states it.
"""

from __future__ import annotations

import argparse
import statistics
import tempfile
from pathlib import Path

from tests.testkit.programs.consul import find_program
from tests.testkit.trials.command_site import DAILY, OTHERS, command_site


def run(options: argparse.Namespace) -> None:
    """Start one server from ``caserver init``, and print the median of each command."""
    if (consul := find_program()) is None:
        raise SystemExit("bench: Consul 1.8 is missing; scripts/consul downloads it")
    python, caserver = (str(options.environment / "bin" / each) for each in ("python", "caserver"))
    commands = {"Consul": [consul, "connect", "ca", "get-config"], "an empty Python": [python, "-c", ""]}
    commands |= {command: [caserver, *command.split()] for command in (*DAILY, *OTHERS)}
    with tempfile.TemporaryDirectory() as name, command_site(Path(name)) as site:
        _, *rounds = (
            {title: site.run(command).milliseconds for title, command in commands.items()}
            for _ in range(options.rounds + 1)
        )
    for title in commands:
        ratio = statistics.median(each[title] / each["Consul"] for each in rounds)
        print(f"{statistics.median(each[title] for each in rounds):5.0f} ms  {ratio:4.1f} times Consul  {title}")
