"""Exports the state of stopped servers, and imports it with another list of servers."""

from __future__ import annotations

import io
from collections.abc import Sequence
from contextlib import redirect_stderr, redirect_stdout
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from caserver.cli import main
from tests.testkit.processes.cluster import Cluster, Node, run_cli


def stop(cluster: Cluster) -> None:
    for node in cluster:
        if node.running:
            assert cluster.stop(node) == 0


def exported(node: Node, name: str = "") -> Path:
    """Export a stopped server."""
    file = node.directory / f"{name or node.name}.export"
    file.unlink(missing_ok=True)
    done = run_cli("operator", "recover", "export", f"-config-file={node.config_file}", f"-out={file}")
    assert done.returncode == 0, done.stderr
    assert file.stat().st_mode & 0o777 == 0o600
    return file


@dataclass(frozen=True, slots=True)
class Done:
    """The result of a command."""

    returncode: int
    stderr: str


def imported(node: Node, files: Sequence[Path], *options: str) -> Done:
    """Import on a stopped server, in this process because there are many imports."""
    said = io.StringIO()
    with redirect_stdout(io.StringIO()), redirect_stderr(said):
        command = ["operator", "recover", "import", f"-config-file={node.config_file}", *options, *map(str, files)]
        code = main(command, {})
    return Done(code, said.getvalue())


def import_everywhere(cluster: Cluster, files: Sequence[Path], *options: str) -> None:
    for node in cluster:
        done = imported(node, files, *options)
        assert done.returncode == 0, done.stderr


def told(node: Node) -> tuple[Any, Any]:
    """Return the configuration and the roots, which must survive."""
    roots = node.get("/v1/connect/ca/roots").json()
    return node.get("/v1/connect/ca/configuration?consistent").json(), (roots["TrustDomain"], roots["Roots"])
