"""Resolving the Vault server and credentials of a configuration on this server."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from caserver.common.text.fields import Secret
from caserver.errors import InvalidConfig
from caserver.server.providers.vault.endpoint import resolve
from caserver.server.providers.vault.settings import VaultAuthMethod, VaultConfiguration, VaultLocal

ADDRESS = "https://vault.example.com:8200"


def wanted(**settings: Any) -> VaultConfiguration:
    return VaultConfiguration(root_pki_path="root", intermediate_pki_path="intermediate", **settings)


def refused(configuration: VaultConfiguration, local: VaultLocal | None = None) -> str:
    with pytest.raises(InvalidConfig) as caught:
        resolve(configuration, local or VaultLocal())
    return caught.value.detail


def test_the_configuration_contains_address_and_token() -> None:
    endpoint = resolve(wanted(address=f"{ADDRESS}/", token=Secret(" s.abc\n")), VaultLocal())
    assert endpoint.address == ADDRESS
    assert endpoint.token == Secret("s.abc")


def test_the_environment_provides_address_and_token() -> None:
    local = VaultLocal(
        address=ADDRESS, token=Secret("own"), namespace="team", ca_cert=Path("/own.pem"), skip_verify=True
    )
    endpoint = resolve(wanted(), local)
    assert (endpoint.address, endpoint.token, endpoint.namespace) == (ADDRESS, Secret("own"), "team")
    assert (endpoint.ca_file, endpoint.tls_skip_verify) == (Path("/own.pem"), True)


def test_a_local_token_goes_only_to_the_local_address() -> None:
    local = VaultLocal(address=ADDRESS, token=Secret("own-token"), ca_cert=Path("/own.pem"), skip_verify=True)
    error = refused(wanted(address="https://elsewhere.example.com:8200"), local)
    assert error.startswith(
        "error configuring provider: must provide a Vault token\nToken: is missing, and this server sends its"
    )
    assert "own-token" not in error
    endpoint = resolve(wanted(address="https://elsewhere.example.com:8200", token=Secret("given")), local)
    assert (endpoint.ca_file, endpoint.tls_skip_verify) == (None, False)


def test_a_configured_token_can_go_to_the_local_address() -> None:
    endpoint = resolve(wanted(token=Secret("given")), VaultLocal(address=ADDRESS, token=Secret("own")))
    assert endpoint.token == Secret("given")


def test_missing_settings_are_reported_together() -> None:
    error = refused(wanted())
    assert error.splitlines()[0] == "error configuring provider: must provide a Vault address"
    assert "Token: is missing" in error


@pytest.mark.parametrize(
    ("address", "problem"),
    [
        ("vault.example.com:8200", "does not begin with http"),
        ("ftp://vault.example.com", "does not begin with http"),
        ("https://user:sesame@vault.example.com:8200", "contains a user name or a password"),
        ("https://sesame@vault.example.com:8200", "contains a user name or a password"),
        ("https://vault.example.com:8200/#sesame", "has a query or a fragment"),
        ("https://vault.example.com:8200?token=sesame", "has a query or a fragment"),
        ("https://vault.example.com:sesame", "is not a URL"),
        ("https://vault.example.com:0", "has no host, or port 0"),
        ("https://", "has no host"),
        ("https://vault.example.com\r\nX-Sesame: 1", "contains white space"),
        ("https://[sesame", "is not a URL"),
    ],
)
def test_an_invalid_address_is_not_shown(address: str, problem: str) -> None:
    for configuration, local in (
        (wanted(address=address, token=Secret("t")), VaultLocal()),
        (wanted(), VaultLocal(address=address, token=Secret("t"))),
    ):
        error = refused(configuration, local)
        assert problem in error
        assert "sesame" not in error.lower()


@pytest.mark.parametrize("token", ["sesame\nopen", "sesame open", "sésame", "sesame\x00"])
def test_an_invalid_token_is_not_shown(token: str) -> None:
    error = refused(wanted(address=ADDRESS, token=Secret(token)))
    assert "Token: contains white space" in error
    assert "sesame" not in error
    assert "sésame" not in error


def test_files_are_found_in_file_dir(tmp_path: Path) -> None:
    (tmp_path / "tls").mkdir()
    for name in ("ca.pem", "tls/cert.pem", "tls/key.pem", "token"):
        (tmp_path / name).write_text("x")
    configuration = wanted(
        address=ADDRESS, token_file="token", ca_file="ca.pem", cert_file="tls/cert.pem", key_file="tls/key.pem"
    )
    endpoint = resolve(configuration, VaultLocal(file_dir=tmp_path))
    assert endpoint.token_file == tmp_path / "token"
    assert (endpoint.ca_file, endpoint.cert_file) == (tmp_path / "ca.pem", tmp_path / "tls/cert.pem")
    assert endpoint.key_file == tmp_path / "tls/key.pem"
    assert "CAFile: names a file, but this server has no file_dir" in refused(configuration)


@pytest.mark.parametrize("name", ["../outside", "/etc/hostname", "link"])
def test_files_outside_file_dir_are_refused(tmp_path: Path, name: str) -> None:
    inside = tmp_path / "inside"
    inside.mkdir()
    (tmp_path / "outside").write_text("sesame")
    (inside / "link").symlink_to(tmp_path / "outside")
    error = refused(wanted(address=ADDRESS, token_file=name), VaultLocal(file_dir=inside))
    assert "is outside file_dir" in error


def test_a_missing_file_and_a_missing_key_are_reported_together(tmp_path: Path) -> None:
    (tmp_path / "cert.pem").write_text("x")
    error = refused(wanted(address=ADDRESS, token_file="absent", cert_file="cert.pem"), VaultLocal(file_dir=tmp_path))
    assert 'TokenFile: "absent" does not exist on this server' in error
    assert "CertFile: needs KeyFile" in error


def test_login_parameters_can_be_files(tmp_path: Path) -> None:
    (tmp_path / "secret").write_text("x")
    method = VaultAuthMethod("approle", "approle", (("role_id", "r"), ("secret_id_file_path", "secret")))
    login = resolve(wanted(address=ADDRESS, auth_method=method), VaultLocal(file_dir=tmp_path)).login
    assert login is not None
    assert login.params == (("role_id", Secret("r")),)
    assert login.files == (("secret_id", tmp_path / "secret"),)


def test_equal_settings_give_equal_endpoints_without_secrets_in_repr() -> None:
    one, other = (resolve(wanted(address=ADDRESS, token=Secret("sesame")), VaultLocal()) for _ in range(2))
    assert (one, hash(one)) == (other, hash(other))
    assert "sesame" not in repr(one)
