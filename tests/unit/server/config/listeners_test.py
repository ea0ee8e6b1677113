from __future__ import annotations

from pathlib import Path

import pytest

from caserver.common.net.unix_socket import UnixSocket
from tests.testkit.builders.server_configs import CLUSTER, SINGLE, faults, load


@pytest.mark.parametrize(
    ("address", "http_config", "exposed"),
    [
        ("127.0.0.1", {}, False),
        ("localhost", {}, False),
        ("::1", {}, False),
        ("0.0.0.0", {}, True),  # noqa: S104 - what the test is about
        ("10.0.0.1", {"allowed_hosts": ["ca.example.com"]}, True),
        ("10.0.0.1", {"allow_insecure_http": True}, False),
    ],
)
def test_plain_http_on_the_network_is_exposed_unless_accepted(
    address: str, http_config: dict[str, object], exposed: bool, tmp_path: Path
) -> None:
    config = load({**CLUSTER, "client_addr": address, "http_config": http_config}, at=tmp_path)

    assert bool(config.exposed) is exposed
    assert any("plain HTTP" in warning for warning in config.warnings) is exposed


@pytest.fixture
def https(tmp_path: Path) -> dict[str, object]:
    """Settings for HTTPS on every address; the files only need to exist."""
    given: dict[str, object] = {**SINGLE, "addresses": {"https": "0.0.0.0"}}  # noqa: S104 - what the tests are about
    for each in ("cert_file", "key_file", "ca_file"):
        (tmp_path / each).touch()
        given[each] = str(tmp_path / each)
    return given


@pytest.mark.parametrize("acl", [{}, {"enabled": True}, {"enabled": True, "default_policy": "allow"}])
def test_https_for_unauthenticated_clients_on_the_network_is_refused(
    https: dict[str, object], acl: dict[str, object], tmp_path: Path
) -> None:
    (found,) = faults({**https, "acl": acl}, at=tmp_path)

    assert found.startswith("0.json: addresses.https: 0.0.0.0 ")
    assert "every private key" in found
    assert "http_config { allow_unauthenticated_https = true }" in found


@pytest.mark.parametrize(
    "given",
    [
        {"acl": {"enabled": True, "default_policy": "deny"}},
        {"verify_incoming": True},
        {"http_config": {"allow_unauthenticated_https": True}},
        {"addresses": {"https": "127.0.0.1 unix:///run/ca.sock"}},
        {"ports": {"https": -1}},
    ],
    ids=["ACLs", "client certificates", "accepted", "loopback", "off"],
)
def test_https_is_served_if_keys_are_protected_or_the_risk_is_accepted(
    https: dict[str, object], given: dict[str, object], tmp_path: Path
) -> None:
    assert load({**https, **given}, at=tmp_path).tls is not None


def test_a_port_for_https_without_a_certificate_is_ignored_with_a_warning(tmp_path: Path) -> None:
    config = load({**SINGLE, "ports": {"https": 8501}}, at=tmp_path)

    assert (config.ports.http, config.ports.https) == (8500, None)
    assert "ports.https: HTTPS is off, it needs cert_file and key_file, or tls { auto = true }" in config.warnings


def test_spaces_separate_addresses(tmp_path: Path) -> None:
    config = load({**SINGLE, "client_addr": "127.0.0.1  10.0.0.1 [::1]"}, at=tmp_path)

    assert config.listen.http == ("127.0.0.1", "10.0.0.1", "::1")
    assert config.listen.https == config.listen.http
    assert config.exposed == ("10.0.0.1",)


def test_http_and_https_may_have_different_addresses(tmp_path: Path) -> None:
    given = {"client_addr": "127.0.0.1", "addresses": {"https": "::", "dns": "127.0.0.1"}}

    config = load({**SINGLE, **given}, at=tmp_path)

    assert (config.listen.http, config.listen.https) == (("127.0.0.1",), ("::",))
    assert not config.exposed
    assert config.warnings[-1].endswith("no meaning here: addresses.dns")


def test_unix_sockets_get_the_configured_mode_and_owner(tmp_path: Path) -> None:
    config = load(
        f"""
        data_dir = "/d"
        addresses {{ http = "unix://{tmp_path}/ca.sock" }}
        unix_sockets {{ mode = "0660" user = "root" group = "12" }}
        """,
        at=tmp_path,
    )

    assert config.listen.http == (UnixSocket(tmp_path / "ca.sock", 0o660, 0, 12),)
    assert config.listen.https == ("127.0.0.1",)
    assert not config.exposed


def test_a_socket_in_client_addr_serves_http(tmp_path: Path) -> None:
    config = load({**SINGLE, "client_addr": "unix:///run/ca.sock 127.0.0.1"}, at=tmp_path)

    assert config.listen.http == (UnixSocket(Path("/run/ca.sock")), "127.0.0.1")
    assert config.listen.https == ("127.0.0.1",)


@pytest.mark.parametrize(
    ("given", "fault"),
    [
        ({"unix_sockets": {"mode": "rw"}}, 'unix_sockets.mode: "rw" is not a file mode; give three octal digits'),
        (
            {"unix_sockets": {"user": "no-such-user"}},
            'unix_sockets.user: "no-such-user" is not a user of this machine',
        ),
        ({"unix_sockets": {"group": "none-such"}}, 'unix_sockets.group: "none-such" is not a group of this machine'),
        (
            {"addresses": {"https": ["::1", "127.0.0.1"]}},
            "addresses.https: expected string, got []interface {}; write all addresses in one pair of quotes, with spaces between them",
        ),
        ({"client_addr": "unix://"}, 'client_addr: "unix://" is not the path of a socket'),
        ({"addresses": {"http": f"unix:///{'x' * 107}"}}, 'addresses.http: "unix:///xxx'),
        (
            {"addresses": {"http": "unix:///run/s", "https": "unix:///run/s"}},
            "addresses.https: unix:///run/s is already the socket of http; give each listener its own socket",
        ),
        ({"bind_addr": ["::1"]}, "bind_addr: expected string, got []interface {}; write it in quotes"),
        ({"bind_addr": "127.0.0.1 ::1"}, 'bind_addr: "127.0.0.1 ::1" is not one address'),
        ({"bind_addr": "unix:///run/s"}, 'bind_addr: "unix:///run/s" is not one address'),
    ],
)
def test_unusable_listeners_are_refused(tmp_path: Path, given: dict[str, object], fault: str) -> None:
    found = faults({**SINGLE, **given}, at=tmp_path)

    assert len(found) == 1
    assert found[0].startswith(f"0.json: {fault}")


def test_http_restrictions_are_read(tmp_path: Path) -> None:
    config = load(
        """
        data_dir = "/d"
        http_config {
          block_endpoints       = ["/v1/agent/self"]
          allow_write_http_from = ["10.0.0.0/8", "::1/128"]
          response_headers      { "X-Site" = "a" }
        }
        """,
        at=tmp_path,
    )

    assert config.http.block_endpoints == ("/v1/agent/self",)
    assert [str(each) for each in config.http.write_from] == ["10.0.0.0/8", "::1/128"]
    assert config.http.response_headers == (("X-Site", "a"),)


@pytest.mark.parametrize(
    ("given", "fault"),
    [
        ({"allow_write_http_from": ["10.0.0.0/40"]}, 'allow_write_http_from: "10.0.0.0/40" is not a network'),
        ({"response_headers": {"a b": "x"}}, 'response_headers: "a b" is not a valid header'),
        ({"response_headers": {"X": "a\r\nb"}}, 'response_headers: "X" is not a valid header'),
        ({"response_headers": {"Content-Length": "1"}}, "response_headers: Content-Length is set by the server itself"),
    ],
)
def test_invalid_http_settings_are_refused(tmp_path: Path, given: dict[str, object], fault: str) -> None:
    (found,) = faults({**SINGLE, "http_config": given}, at=tmp_path)

    assert found.startswith(f"0.json: http_config.{fault}")
