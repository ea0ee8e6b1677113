"""A key service as a script around ``openssl enc``. Its sealed form is binary, and differs each time."""

from __future__ import annotations

import os
import shlex
from pathlib import Path

from caserver.server.keys.sealed_secret.sealing import Sealing

_SCRIPT = """#!/bin/sh
PATH={path}
cd {directory} || exit
echo "$1" >> calls
test ! -e "$1.sh" || . "./$1.sh"
test "$1" = seal || mode=-d
exec openssl enc $mode -aes-256-cbc -pbkdf2 -iter 1 -pass file:key
"""
DOWN = "echo 'connection refused' >&2; exit 2"
HANGS = "sleep 600 & echo $! > child.new; mv child.new child; wait"


class KeyService:
    """The script, its key, and a record of its calls."""

    def __init__(self, directory: Path) -> None:
        self.directory, self.program = directory, directory / "service"
        directory.mkdir(parents=True, exist_ok=True)
        (directory / "key").write_text(os.urandom(16).hex())
        (directory / "calls").touch()
        self.program.write_text(_SCRIPT.format(path=os.defpath, directory=shlex.quote(str(directory))))
        self.program.chmod(0o755)
        self.commands = {f"{verb}_with": shlex.join([str(self.program), verb]) for verb in ("seal", "open")}
        self.flags = [f"-{name.replace('_', '-')}={each}" for name, each in self.commands.items()]

    def sealing(self, timeout: float = 20.0) -> Sealing:
        return Sealing((str(self.program), "seal"), (str(self.program), "open"), timeout, 600.0)

    def block(self, **further: str) -> str:
        """Return the setting in HCL."""
        lines = "".join(f'  {name} = "{each}"\n' for name, each in (self.commands | further).items())
        return f"\ncluster_secret_seal {{\n{lines}}}\n"

    def before(self, verb: str, commands: str) -> None:
        """Let ``seal`` or ``open`` first run these commands of a shell. An empty text repairs it."""
        (self.directory / "draft").write_text(commands)
        (self.directory / "draft").replace(self.directory / f"{verb}.sh")

    @property
    def calls(self) -> list[str]:
        return (self.directory / "calls").read_text().split()

    @property
    def child(self) -> int | None:
        """The process that ``HANGS`` has started."""
        file = self.directory / "child"
        return int(file.read_text()) if file.exists() else None

    def child_has_ended(self) -> bool | None:
        try:
            return Path(f"/proc/{self.child}/stat").read_text().rpartition(") ")[2].startswith("Z") or None
        except FileNotFoundError, ProcessLookupError:
            return self.child is not None or None
