"""Processor time of commands over HTTPS with a token, beside Consul's `connect ca get-config` against the same server.

All commands take turns in each round, so a busy machine slows them alike. It counts user and system time from the start of a
process to its end. Byte code is written first, as an installed package has it.

For a command that needs the certificate library, it also measures a program that only imports the same libraries.
"""

from __future__ import annotations

import argparse
import statistics
import tempfile
from collections.abc import Sequence
from pathlib import Path

from tests.testkit.programs.consul import find_program
from tests.testkit.trials.command_site import COMMANDS, CommandSite, command_site

_ALONE = ": its libraries alone"
# Runs a command, and writes the names of the imported modules that are not ours.
_NOTE_LIBRARIES = """
import pathlib, sys
from caserver.cli import main
code = main()
names = (name for name, each in sys.modules.items() if getattr(each, "__spec__", None) and not name.startswith("caserver"))
pathlib.Path("libraries").write_text(", ".join(names))
sys.exit(code)
"""


def run(options: argparse.Namespace) -> None:
    """Start one server from ``caserver init``, and print the median of each command."""
    if (consul := find_program()) is None:
        raise SystemExit("bench: Consul 1.8 is missing; scripts/consul downloads it")
    python, caserver = (str(options.environment / "bin" / each) for each in ("python", "caserver"))
    commands = {"Consul": [consul, "connect", "ca", "get-config"], "an empty Python": [python, "-c", ""]}
    with tempfile.TemporaryDirectory() as name, command_site(Path(name)) as site:
        for command, libraries in COMMANDS.items():
            commands[command] = [caserver, *command.split()]
            if "cryptography.x509" in libraries:
                commands[command + _ALONE] = _importing(site, python, command.split())
        _, *rounds = (
            {title: site.run(command).milliseconds for title, command in commands.items()}
            for _ in range(options.rounds + 1)
        )
    for title in commands:
        ratio = statistics.median(each[title] / each["Consul"] for each in rounds)
        print(f"{statistics.median(each[title] for each in rounds):5.0f} ms  {ratio:4.1f} times Consul  {title}")


def _importing(site: CommandSite, python: str, words: Sequence[str]) -> list[str]:
    """Return a program that imports the libraries of a command and does nothing. Like a command, it collects no garbage."""
    site.run([python, "-c", _NOTE_LIBRARIES, *words])
    return [python, "-c", f"import gc; gc.disable(); import {(site.directory / 'libraries').read_text()}; gc.freeze()"]
