from __future__ import annotations

import os
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from caserver.errors import InvalidConfig
from caserver.server.config.agent_config import AgentConfig


@pytest.fixture
def closed() -> Iterator[Path]:
    """A directory that this process may not enter, even if root runs the tests."""
    was_root = os.geteuid() == 0
    with tempfile.TemporaryDirectory() as name:
        path = Path(name)
        (path / "inside").mkdir()
        path.chmod(0)
        if was_root:
            os.seteuid(1)
        try:
            yield path
        finally:
            if was_root:
                os.seteuid(0)
            path.chmod(0o700)


def test_a_directory_that_may_not_be_entered_is_named(closed: Path) -> None:
    inside = closed / "inside"
    flags = {
        "data_dir": str(inside / "data"),
        "connect.file_dir": str(inside),
        "cert_file": str(inside / "cert.pem"),
        "key_file": str(inside / "key.pem"),
    }

    with pytest.raises(InvalidConfig) as caught:
        AgentConfig.load([str(inside / "agent.hcl")], flags=flags, environ={}, hostname="host")

    problem = f"the user of the agent may not enter {closed}"
    remedy = f"run chmod o+x {closed}, or give a path outside it"
    assert caught.value.detail.splitlines() == [
        f"{inside}/agent.hcl: cannot be read (Permission denied); check the path and its permissions",
        *(f"flag: {key}: {problem}; {remedy}" for key in ("connect.file_dir", "cert_file", "key_file", "data_dir")),
    ]


def test_a_link_into_a_closed_directory_is_not_skipped(closed: Path) -> None:
    with tempfile.TemporaryDirectory() as name:
        Path(name, "acl.hcl").symlink_to(closed / "inside/acl.hcl")

        with pytest.raises(InvalidConfig, match="Permission denied"):
            AgentConfig.load([name], flags={"data_dir": f"{name}/data"}, environ={}, hostname="host")
