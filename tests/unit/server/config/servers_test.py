"""``cluster_secret_file``: a cluster secret from a service manager."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path

import pytest

from caserver.common.text.fields import Secret
from tests.testkit.builders.server_configs import CLUSTER, OTHER_SECRET, SECRET, SINGLE, faults, load


def test_the_cluster_secret_is_read_from_a_file(tmp_path: Path) -> None:
    """systemd passes a credential as a read-only file and names it in an environment variable."""
    credential = tmp_path / "cluster_secret"
    credential.write_text(f"{SECRET}\n{OTHER_SECRET}\n")
    credential.chmod(0o440)
    environ = {"CASERVER_CLUSTER_SECRET_FILE": str(credential)}

    config = load({**CLUSTER, "cluster_secret": None}, environ=environ, at=tmp_path)

    assert config.cluster_secrets == (Secret(SECRET), Secret(OTHER_SECRET))
    assert config.warnings == ()
    credential.chmod(0o444)
    assert load({**CLUSTER, "cluster_secret": None}, environ=environ, at=tmp_path).warnings == (
        f"cluster_secret_file: other users can read {credential}; run chmod 600 {credential}",
    )


@pytest.mark.parametrize(
    ("content", "settings", "fault"),
    [
        (None, {}, "cannot be read (No such file or directory); check the path and its permissions"),
        (b"\xff", {}, "cannot be read (line 1 is not UTF-8 text); save it as UTF-8"),
        (b"\n", {}, "copy the secret of this cluster into it; for a new one, use `caserver keygen`"),
        (b"AAAA", {}, "cluster_secret_file: holds 3 bytes, 32 are needed; make one with `caserver keygen`"),
        (SECRET.encode(), {"cluster_secret": SECRET}, "is given beside cluster_secret; keep one of them"),
    ],
)
def test_a_faulty_secret_file_is_refused(
    content: bytes | None, settings: Mapping[str, object], fault: str, tmp_path: Path
) -> None:
    """A single server must not fall back to a generated secret."""
    file = tmp_path / "secret"
    if content is not None:
        file.write_bytes(content)
        file.chmod(0o600)

    (found,) = faults({**SINGLE, "cluster_secret_file": str(file), **settings}, at=tmp_path)

    assert found.startswith("0.json: cluster_secret_file: ")
    assert found.endswith(fault)
