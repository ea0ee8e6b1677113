"""Runs commands against one server, and keeps their outputs without the values that differ from run to run."""

from __future__ import annotations

import io
import json
import os
import subprocess
from contextlib import redirect_stderr, redirect_stdout
from typing import Any, TypedDict

from caserver.cli import main
from caserver.commands import ROWS
from tests.releases.outputs_normal import normal_json, normal_lines, normal_text
from tests.testkit.processes.cluster import MANAGEMENT, Cluster


class Output(TypedDict):
    """The result of one command. ``json`` is its document, if it has printed one; ``stdout`` is then empty."""

    typed: str
    keeps_text: bool
    code: int
    stdout: list[str]
    stderr: list[str]
    json: Any


class Shell:
    """The shell of an operator. Without ``Node.program``, commands run in this process, which is much faster."""

    def __init__(self, cluster: Cluster, *, is_long: bool, is_json: bool) -> None:
        self.cluster = cluster
        self.node = cluster.nodes[0]
        self.scene = ""
        self.outputs: dict[str, Output] = {}
        self._is_long = is_long
        self._is_json = is_json
        self._names = {str(cluster.directory): "<directory>"}
        self._roots: list[str] = []
        self._environ = {"PATH": os.defpath, "CONSUL_HTTP_ADDR": self.node.url, "CONSUL_HTTP_TOKEN": MANAGEMENT}

    def read(self, path: str) -> Any:
        return self.node.get(path, token=MANAGEMENT).json()

    def confirmed(self) -> int:
        """Return the number of holders that have confirmed their files."""
        return self.read("/v1/connect/ca/holders")["Confirmed"]

    def type(self, *commands: str, has_json: bool = True, is_ordered: bool = True) -> None:
        """Run commands. Without ``is_ordered``, their lines are sorted, because random IDs decide the order."""
        for command in commands:
            rows = [row for row in ROWS if f"{command} ".startswith(f"{row.name} ")]
            row = max(rows, key=lambda row: len(row.name))
            name = (row.released or row.name) if self._is_long else row.name
            typed = name + (" -format=json" if self._is_json and has_json else "") + command.removeprefix(row.name)
            code, stdout, stderr = self._run(typed.split())
            self._name_ids()
            document = normal_json(json.loads(stdout), self._names) if stdout.startswith(("{", "[")) else None
            lines = normal_lines(stdout, self._names) if document is None else []
            key = normal_text(f"{self.scene}: {command}", self._names)
            while key in self.outputs:
                key += " (again)"
            self.outputs[key] = Output(
                typed=normal_text(typed, self._names),
                keeps_text=name == row.released,
                code=code,
                stdout=lines if is_ordered else sorted(lines),
                stderr=normal_lines(stderr, self._names),
                json=document,
            )

    def _run(self, arguments: list[str]) -> tuple[int, str, str]:
        if self.node.program:
            command = [self.node.program, *arguments]
            done = subprocess.run(command, env=self._environ, input="", capture_output=True, text=True, check=False)
            return done.returncode, done.stdout, done.stderr
        with redirect_stdout(io.StringIO()) as stdout, redirect_stderr(io.StringIO()) as stderr:
            return main(arguments, self._environ), stdout.getvalue(), stderr.getvalue()

    def _name_ids(self) -> None:
        """Give each root a number, so that a recording shows which root a command has printed."""
        if not self.node.running:
            return
        root = self.read("/v1/connect/ca/roots")["ActiveRootID"]
        if root not in self._roots:
            self._roots.append(root)
            self._names[root] = f"<root-{len(self._roots)}>"
            self._names[root[:11]] = f"<short-root-{len(self._roots)}>"
