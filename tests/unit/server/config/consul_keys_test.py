from __future__ import annotations

from pathlib import Path

import pytest

from tests.testkit.builders.server_configs import SECRET, SINGLE, load

SERVER = {**SINGLE, "cluster_secret": SECRET}  # causes no warning


@pytest.mark.parametrize(
    "key",
    [
        "server_rejoin_age_max",
        "raft_boltdb",
        "raft_prevote_disabled",
        "disable_kv_key_validation",
        "federation_state_anti_entropy_sync_interval",
        "performance.enable_xds_load_balancing",
    ],
)
def test_keys_of_later_versions_are_ignored(tmp_path: Path, key: str) -> None:
    config = load(SERVER, flags={key: "1"}, at=tmp_path)

    assert config.warnings == (f"ignored settings of Consul, which have no meaning here: {key}",)


def test_feature_gates_are_ignored_and_token_dirs_opens_no_directory(tmp_path: Path) -> None:
    text = f'token_dirs = "{tmp_path}"\nfeature_gates {{ bootstrap = {{ routing = "enabled" }} }}'

    config = load(SERVER, text, at=tmp_path)

    assert config.warnings == ("ignored settings of Consul, which have no meaning here: feature_gates, token_dirs",)
    assert config.connect.file_dir is None


@pytest.mark.parametrize("key", ["http_config.read_timeout", "http_config.idle_timeout", "limits.request_limits"])
def test_a_limit_that_is_not_enforced_has_its_own_warning(tmp_path: Path, key: str) -> None:
    (warning,) = load(SERVER, flags={key: "1"}, at=tmp_path).warnings

    assert warning.startswith(f"{key}: this limit of Consul is not enforced")


@pytest.mark.parametrize(
    ("text", "begin"),
    [
        ('datacenter = "dc2"\nprimary_datacenter = "dc1"', 'primary_datacenter: "dc1" is not this datacenter ("dc2")'),
        ('primary_datacenter = "east"', 'primary_datacenter: "east" is not this datacenter ("dc1")'),
        ("server = false", "server: false"),
    ],
)
def test_the_file_of_an_agent_without_its_own_ca_starts_with_a_warning(tmp_path: Path, text: str, begin: str) -> None:
    (warning,) = load(SERVER, text, at=tmp_path).warnings

    assert warning.startswith(begin)
    assert "a separate CA" in warning


@pytest.mark.parametrize(
    "text",
    [
        'primary_datacenter = "DC1"\nserver = true',
        'primary_datacenter = ""',
        'primary_datacenter = "east"\nconnect { enabled = false }',
    ],
)
def test_other_files_get_no_warning_of_a_separate_ca(tmp_path: Path, text: str) -> None:
    assert "separate CA" not in str(load(SERVER, text, at=tmp_path).warnings)
