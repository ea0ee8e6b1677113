"""Several files, and the forms in which Consul's files come."""

from __future__ import annotations

from pathlib import Path

import pytest

from caserver.client.client import ClientSettings
from caserver.host.workload.settings import read_settings
from caserver.server.config.agent_config import AgentConfig
from tests.testkit.builders.server_configs import OTHER_SECRET, SECRET, SINGLE, TOKEN, faults, load

SERVER = {**SINGLE, "cluster_secret": SECRET}  # causes no warning
LEAVES, METRICS = "/v1/agent/connect/ca/leaf", "/v1/agent/metrics"


def blocking(value: object) -> dict[str, object]:
    return {"http_config": {"block_endpoints": value}}


def as_lists(table: dict[str, object]) -> dict[str, object]:
    """Wrap every nested block in a list."""
    return {key: [as_lists(each)] if isinstance(each, dict) else each for key, each in table.items()}


@pytest.mark.parametrize(
    ("first", "second", "blocked"),
    [
        ([LEAVES], [METRICS], (LEAVES, METRICS)),
        (LEAVES, METRICS, (LEAVES, METRICS)),
        ([LEAVES], [METRICS, LEAVES], (LEAVES, METRICS)),
        ([LEAVES], [], (LEAVES,)),
        ([LEAVES], None, (LEAVES,)),
        ([7], [METRICS], (METRICS,)),
    ],
)
def test_blocked_endpoints_add_up(tmp_path: Path, first: object, second: object, blocked: tuple[str, ...]) -> None:
    config = load(SERVER, blocking(first), as_lists(blocking(second)), at=tmp_path)

    assert (config.http.block_endpoints, config.warnings) == (blocked, ())


def test_no_source_lifts_a_blocked_endpoint(tmp_path: Path) -> None:
    flags = {"hcl": ['http_config { block_endpoints = ["/ui"] }']}
    environ = {"CASERVER_HTTP_CONFIG_BLOCK_ENDPOINTS": METRICS}

    config = load(SERVER, blocking([LEAVES]), flags=flags, environ=environ, at=tmp_path)

    assert config.http.block_endpoints == (LEAVES, METRICS, "/ui")


def test_a_wrong_list_is_refused_after_a_valid_one(tmp_path: Path) -> None:
    (fault,) = faults(SINGLE, blocking([LEAVES]), blocking([7]), at=tmp_path)

    assert fault.startswith("2.json: http_config.block_endpoints: expected []string")


@pytest.mark.parametrize(
    ("first", "second", "key"),
    [
        ('http_config { allowed_hosts = ["a"] }', 'http_config { allowed_hosts = "b" }', "http_config.allowed_hosts"),
        (
            'http_config { allow_write_http_from = ["10.0.0.0/8"] }',
            "http_config { allow_write_http_from = [] }",
            "http_config.allow_write_http_from",
        ),
        (f'cluster_secret = ["{SECRET}"]', f'cluster_secret = ["{OTHER_SECRET}"]', "cluster_secret"),
        (
            'connect { ca_config { leaf_dns_names = ["{service}.a.test"] } }',
            'connect { ca_config { LeafDNSNames = ["{service}.b.test"] } }',
            "connect.ca_config.LeafDNSNames",
        ),
    ],
)
def test_a_replaced_list_gives_a_warning_with_both_files(tmp_path: Path, first: str, second: str, key: str) -> None:
    config = load(SERVER, first, second, at=tmp_path)

    assert config.warnings == (
        f"{key}: {tmp_path}/2.hcl:1 replaces the list of {tmp_path}/1.hcl:1; write all items in one place",
    )
    assert config.http == load(SERVER, second, at=tmp_path).http


def test_lists_that_lose_nothing_or_have_no_meaning_give_no_warning(tmp_path: Path) -> None:
    first = {"http_config": {"allowed_hosts": ["a"]}, "recursors": ["10.0.0.1"]}
    second = {"http_config": {"allowed_hosts": ["b", "a"]}, "recursors": ["10.0.0.2"], "cluster_secret": OTHER_SECRET}

    (warning,) = load(SERVER, first, second, at=tmp_path).warnings

    assert warning.startswith("ignored settings of Consul")


def test_a_list_of_one_object_is_that_block(tmp_path: Path) -> None:
    login = {"type": "approle", "params": {"role_id": "r", "secret_id": "s"}}
    vault = {"address": "https://127.0.0.1:1", "root_pki_path": "r", "intermediate_pki_path": "i", "auth_method": login}
    blocks: dict[str, object] = {
        "connect": {"ca_provider": "vault", "ca_config": vault},
        "acl": {"tokens": {"initial_management": TOKEN}},
        "tls": {"defaults": {"tls_min_version": "TLSv1_3"}},
        "http_config": {"response_headers": {"X-A": "b"}},
        "node_name": "n1",
        "cluster_secret": SECRET,
        "peer": {"n1": {"address": "10.0.0.1"}},
    }

    assert load(SERVER, as_lists(blocks), at=tmp_path) == load(SERVER, blocks, at=tmp_path)


@pytest.mark.parametrize("value", [[], [{}, {}], [[{}]]])
def test_other_lists_are_no_blocks(tmp_path: Path, value: object) -> None:
    (fault,) = faults(SINGLE, {"ports": value}, at=tmp_path)

    assert "ports: expected map" in fault


def test_files_of_the_workload_agent_are_merged_in_the_same_way(tmp_path: Path) -> None:
    (tmp_path / "a.hcl").write_text('servers = ["a:1"]\nworkload = [{ web = [{ directory = "/web" }] }]')
    (tmp_path / "b.hcl").write_text('servers = ["b:1"]\njoin = [{ token_file = "/t", key_file = "/k" }]')

    settings = read_settings([str(tmp_path)], client=ClientSettings())

    assert (settings.workloads[0].directory, settings.access.servers) == (Path("/web"), ("b:1",))
    assert settings.warnings[0].startswith(f"servers: {tmp_path}/b.hcl:1 replaces the list of {tmp_path}/a.hcl:1")


@pytest.mark.parametrize(("name", "text"), [("SERVER.HCL", 'node_name = "a"'), ("x.JSON", '{"node_name": "a"}')])
def test_a_suffix_in_upper_case_counts_only_for_a_named_file(tmp_path: Path, name: str, text: str) -> None:
    (tmp_path / name).write_text(text)
    (tmp_path / "empty.hcl").touch()
    (tmp_path / "README").touch()

    named, listed, both = (
        AgentConfig.load([str(each) for each in paths], flags={"dev": True}, environ={}, hostname="host")
        for paths in ([tmp_path / name], [tmp_path], [tmp_path, tmp_path / name])
    )

    assert (named.node_name, named.warnings) == (both.node_name, both.warnings) == ("a", ())
    assert listed.node_name == "host"
    assert listed.warnings == (f"{tmp_path / name}: skipped; to use it, write its suffix in lower case",)
