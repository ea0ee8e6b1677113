"""The Config of the provider "vault": defaults, kept secrets, faults."""

from __future__ import annotations

import json
from functools import partial
from pathlib import Path
from typing import Any

import msgspec
import pytest
from msgspec import structs

from caserver.common.text.fields import REDACTED, Secret
from caserver.common.text.text_files import decode
from caserver.errors import InvalidConfig
from caserver.server.ca_settings import comparison
from caserver.server.ca_settings.configuration import CAConfiguration, same_meaning, seal
from caserver.server.keys.keyring import Keyring
from caserver.server.keys.seals import ConfigurationSeals
from caserver.server.providers.vault.settings import VaultAuthMethod, VaultConfiguration, VaultLocal
from caserver.server.state.stored.model import HOUR
from tests.testkit.builders import saved
from tests.testkit.builders.formats import open_stored, parse_initial, parse_update
from tests.testkit.judges.leaks import leaks
from tests.testkit.keys import key_pem
from tests.testkit.rigs.nodes import operator_root

KEYRING = Keyring([b"k" * 32])
TOKEN = "s.very-secret"
URL = "https://vault.example.com:8200"
PATHS = {"RootPKIPath": "connect-root", "IntermediatePKIPath": "connect-intermediate"}
PLAIN = {"Address": URL, "Token": TOKEN, **PATHS}
APPROLE = {"Type": "approle", "Params": {"role_id": "r1", "secret_id": "s1"}}
HOME = VaultLocal(address="http://127.0.0.1:8200", token=Secret("s.local"), file_dir=Path("/etc/caserver/vault"))
CA = str(operator_root("ec-256")["RootCert"])
PREFIX = "error configuring provider: "


def update(config: object, stored: CAConfiguration | None = None, local: VaultLocal | None = None) -> CAConfiguration:
    body = json.dumps({"Provider": "vault", "Config": config})
    return parse_update(body, stored=stored, local=local).configuration


def vault(config: object, stored: CAConfiguration | None = None, local: VaultLocal | None = None) -> VaultConfiguration:
    found = update(config, stored, local).settings
    assert found is not None
    return found


def refusal(config: object, stored: CAConfiguration | None = None, local: VaultLocal | None = None) -> str:
    with pytest.raises(InvalidConfig) as caught:
        update(config, stored, local)
    assert TOKEN not in caught.value.detail
    return caught.value.detail


def seeded(config: dict[str, Any], local: VaultLocal = HOME) -> CAConfiguration:
    return parse_initial("vault", config, local=local)


STORED = update(PLAIN)
WITH_APPROLE = update({"Address": URL, **PATHS, "AuthMethod": APPROLE})
WITH_FILES = seeded(
    {"address": URL, "token_file": "token", "ca_file": "tls/ca.pem", "root_pki_path": "r", "intermediate_pki_path": "i"}
)


@pytest.mark.parametrize("stored", [STORED, WITH_APPROLE, WITH_FILES], ids=["token", "approle", "file"])
def test_a_configuration_without_a_login_keeps_the_stored_one(stored: CAConfiguration) -> None:
    config = {
        "Address": URL,
        "RootPKIPath": stored.settings.root_pki_path,
        "IntermediatePKIPath": stored.settings.intermediate_pki_path,
    }
    kept = update({**config, "CAFile": stored.settings.ca_file}, stored)

    assert kept.settings == stored.settings
    assert same_meaning(update(dict(kept.given), kept), stored)
    assert "must provide a Vault token" in refusal({**config, "RootPKIPath": "other"}, stored)


class TestMeaning:
    def test_the_documented_example_from_a_file(self):
        config = seeded(
            {"address": URL, "token": TOKEN, "root_pki_path": "/connect-root/", "intermediate_pki_path": "team/ca"}
        )

        assert config.settings == VaultConfiguration("connect-root", "team/ca", address=URL, token=Secret(TOKEN))
        assert config.given == {
            "Address": URL,
            "IntermediateCertTTL": "8760h",
            "IntermediatePKIPath": "team/ca",
            "LeafCertTTL": "72h",
            "RootPKIPath": "/connect-root/",
            "RotationPeriod": "2160h",
            "Token": REDACTED,
        }
        assert TOKEN not in repr(config)

    def test_every_key(self):
        found = update(
            {
                **PLAIN,
                "LeafCertTTL": "24h",
                "RootCertTTL": "9000h",
                "PrivateKeyType": "rsa",
                "PrivateKeyBits": 2048,
                "Namespace": "/ns1/",
                "RootPKINamespace": "roots",
                "IntermediatePKINamespace": "mesh/a",
                "CACert": CA,
                "TLSServerName": "vault.internal",
                "TLSSkipVerify": True,
            }
        )

        assert (found.settings.root_namespace, found.settings.intermediate_namespace) == ("roots", "mesh/a")
        assert (found.settings.ca_cert, found.settings.tls_server_name, found.settings.tls_skip_verify) == (
            CA,
            "vault.internal",
            True,
        )
        assert (found.effective.leaf_ttl, found.effective.private_key_type) == (24 * HOUR, "rsa")

    @pytest.mark.parametrize("spelling", [lambda key: key, str.lower])
    def test_other_spellings_have_the_same_meaning(self, spelling: Any):
        config = {spelling(key): value for key, value in PLAIN.items()}

        assert same_meaning(update(config), update({**PLAIN, "Address": URL + "/", "RootPKIPath": "connect-root/"}))

    @pytest.mark.parametrize(
        "other",
        [{"Token": "s.other"}, {"Address": "https://other:8200"}, {"RootPKIPath": "other"}, {"TLSSkipVerify": True}],
        ids=str,
    )
    def test_other_values_have_another_meaning(self, other: dict[str, object]):
        assert not same_meaning(STORED, update({**PLAIN, **other}))

    @pytest.mark.parametrize(
        ("auth", "params"),
        [
            (APPROLE, {"role_id": "r1", "secret_id": "s1"}),
            ({"type": "userpass", "params": {"Username": "u", "password": "p"}}, {"username": "u", "password": "p"}),
            ({"Type": "jwt", "Params": {"role": "r", "jwt": "j"}}, {"role": "r", "jwt": "j"}),
            ({"Type": "kubernetes", "Params": {"role": "r", "jwt": "j"}}, {"role": "r", "jwt": "j"}),
            ({"Type": "cert"}, {}),
        ],
        ids=str,
    )
    def test_auth_methods(self, auth: dict[str, object], params: dict[str, str]):
        method = vault({"Address": URL, **PATHS, "AuthMethod": auth}).auth_method

        assert method is not None
        assert {name: method.param(name) for name, _ in method.params} == params
        assert method.mount_path == method.type

    def test_a_secret_parameter_is_redacted_everywhere(self):
        assert WITH_APPROLE.given["AuthMethod"] == {
            "Type": "approle",
            "Params": {"role_id": "r1", "secret_id": REDACTED},
        }
        assert "s1" not in repr(WITH_APPROLE)


class TestSecrets:
    @pytest.mark.parametrize("config", [STORED, WITH_APPROLE, WITH_FILES], ids=["token", "approle", "files"])
    def test_sealed_and_opened_again(self, config: CAConfiguration):
        sealed = seal(config, ConfigurationSeals(KEYRING), b"n" * 12)

        assert open_stored(sealed, KEYRING) == config
        assert not leaks(msgspec.json.encode(sealed), TOKEN)

    def test_erased_secrets_are_absent(self):
        sealed = structs.replace(seal(WITH_APPROLE, ConfigurationSeals(KEYRING), b"n" * 12), secrets=())
        found = open_stored(sealed, KEYRING).settings

        assert found is not None
        assert found.auth_method == VaultAuthMethod("approle", "approle", (("role_id", "r1"),))

    @pytest.mark.parametrize("token", [{}, {"Token": REDACTED}, {"Token": ""}, {"Token": None}], ids=str)
    def test_a_token_is_kept_beside_the_same_address_and_paths(self, token: dict[str, object]):
        changed = update({"Address": URL + "/", **PATHS, "LeafCertTTL": "5h", **token}, STORED)

        assert changed.settings == STORED.settings
        assert open_stored(seal(changed, ConfigurationSeals(KEYRING), b"n" * 12), KEYRING).settings == STORED.settings

    @pytest.mark.parametrize(
        "other",
        [
            {"Address": "https://evil.example.com"},
            {"RootPKIPath": "other"},
            {"IntermediatePKIPath": "other"},
            {"Namespace": "other"},
            {"RootPKINamespace": "other"},
        ],
        ids=str,
    )
    def test_a_token_is_not_kept_for_another_address_or_path(self, other: dict[str, object]):
        message = refusal({**PLAIN, "Token": REDACTED, **other}, STORED)

        assert "Config.Token: is <redacted>, but it is kept only for the same Address and paths" in message
        assert "must provide a Vault token" in refusal({"Address": URL, **PATHS, **other}, STORED)

    def test_a_redacted_token_needs_a_stored_one(self):
        assert "none is stored" in refusal({**PLAIN, "Token": REDACTED})

    def test_a_redacted_configuration_can_be_written_back(self):
        for config in (STORED, WITH_APPROLE, WITH_FILES, seeded(dict(PATHS))):
            assert same_meaning(config, update(dict(config.given), config, HOME))

    def test_secret_parameters_are_kept_like_a_token(self):
        config: dict[str, Any] = {"Address": URL, **PATHS}
        for params in ({"role_id": "r1", "secret_id": REDACTED}, {"role_id": "r1"}):
            kept = update({**config, "AuthMethod": {"Type": "approle", "Params": params}}, WITH_APPROLE)
            assert kept.settings == WITH_APPROLE.settings
            assert (
                open_stored(seal(kept, ConfigurationSeals(KEYRING), b"n" * 12), KEYRING).settings
                == WITH_APPROLE.settings
            )
        redacted = {"Type": "approle", "Params": {"role_id": "r1", "secret_id": REDACTED}}
        assert "secret_id is <redacted>" in refusal(
            {**config, "RootPKIPath": "x", "AuthMethod": redacted}, WITH_APPROLE
        )
        assert "secret_id is <redacted>" in refusal(
            {**config, "AuthMethod": {**redacted, "MountPath": "other"}}, WITH_APPROLE
        )


class TestLocal:
    """Settings of the servers are never used with a configured address."""

    def test_address_and_token_can_both_come_from_the_servers(self):
        found = update(PATHS, None, HOME)

        assert found.settings == VaultConfiguration("connect-root", "connect-intermediate")
        assert "s.local" not in json.dumps(found.given)

    def test_a_servers_token_is_never_used_with_an_address_from_http(self):
        message = refusal({"Address": "https://evil.example.com", **PATHS}, None, HOME)

        assert message.startswith(PREFIX + "must provide a Vault token")
        assert "with its own VAULT_ADDR only" in message

    def test_a_configured_token_can_be_used_with_the_servers_address(self):
        assert vault({"Token": TOKEN, **PATHS}, None, HOME).token == Secret(TOKEN)

    @pytest.mark.parametrize(
        ("key", "instead"), [("TokenFile", "Token"), ("CAFile", "CACert"), ("CAPath", "CACert"), ("CertFile", "")]
    )
    def test_files_cannot_be_named_over_http(self, key: str, instead: str):
        config = {**PLAIN, key: "x", **({"KeyFile": "y"} if key == "CertFile" else {})}
        if key == "TokenFile":
            del config["Token"]
        message = refusal(config, None, HOME)

        assert f"{key}: names a file of the servers, which is not taken over HTTP" in message
        assert instead in message

    def test_a_stored_file_can_be_kept_only_with_its_address(self):
        given = dict(WITH_FILES.given)
        assert same_meaning(WITH_FILES, update(given, WITH_FILES))

        message = refusal({**given, "Address": "https://evil.example.com"}, WITH_FILES)
        assert "TokenFile: holds a secret of the servers, which goes to the stored Address only" in message
        assert "CAFile" not in message

    @pytest.mark.parametrize(
        "files",
        [
            {"TokenFile": "named"},
            {"Token": TOKEN, "CertFile": "named", "KeyFile": "key"},
            {"Token": TOKEN, "CAPath": "named"},
            {"AuthMethod": {"Type": "kubernetes", "Params": {"role": "r", "token_path": "named"}}},
        ],
    )
    def test_a_file_of_the_servers_own_settings_is_accepted_only_as_they_name_it(self, files: dict[str, Any]):
        config = {"Address": URL, **PATHS, **files}
        local = structs.replace(HOME, own_settings=seeded(config).settings)

        for stored in (None, STORED, WITH_FILES):
            assert "named" in vault(config, stored, local).files.values()
        assert "not taken over HTTP" in refusal(json.loads(json.dumps(config).replace("named", "other")), STORED, local)
        assert "not taken over HTTP" in refusal({**PLAIN, "CAFile": "named"}, STORED, local)
        elsewhere = {**PLAIN, "Address": "https://evil.example.com"}
        for stored in (STORED, update(elsewhere)):
            assert f"only for the Address {URL}" in refusal({**config, "Address": elsewhere["Address"]}, stored, local)

    def test_a_stored_file_follows_the_servers_own_settings_to_another_address(self):
        moved = {**WITH_FILES.given, "Address": "https://new.example.com"}
        local = structs.replace(HOME, own_settings=seeded(moved).settings)

        assert vault(moved, WITH_FILES, local).address == "https://new.example.com"
        assert vault(dict(WITH_FILES.given), WITH_FILES, local).address == URL

    @pytest.mark.parametrize("name", ["/etc/passwd", "../token", "a/../../b", "a//b", "."])
    def test_a_file_must_be_below_file_dir(self, name: str):
        with pytest.raises(InvalidConfig, match="does not name a file below file_dir"):
            seeded({"address": URL, "token_file": name, "root_pki_path": "r", "intermediate_pki_path": "i"})

    @pytest.mark.parametrize("key", ["token_file", "key_file", "secret_id_file_path"])
    def test_a_secret_in_place_of_a_name_is_neither_stored_nor_repeated(self, key: str):
        secret = key_pem("ec-256") if key == "key_file" else "6c1fa2f8-7f7c-4b3b-9b0c-1d8f8d4e2a57"
        auth = {"auth_method": {"type": "approle", "params": {"role_id": "r", key: secret}}}
        given = auth if key.endswith("path") else {key: secret}
        with pytest.raises(InvalidConfig, match="the content, not a file") as caught:
            seeded({"address": URL, "root_pki_path": "r", "intermediate_pki_path": "i", **given})
        assert not leaks(caught.value.detail, secret)

    def test_files_need_file_dir(self):
        local = structs.replace(HOME, file_dir=None)
        auth = {"type": "kubernetes", "params": {"role": "r", "token_path": "token"}}
        with pytest.raises(InvalidConfig, match=r"connect \{ file_dir \} is not set"):
            seeded({"address": URL, "auth_method": auth, "root_pki_path": "r", "intermediate_pki_path": "i"}, local)

    def test_environment_variables_need_vault_addr(self):
        environ = {
            "VAULT_ADDR": "http://127.0.0.1:8200/",
            "VAULT_TOKEN": "s.x\n",
            "VAULT_NAMESPACE": "ns/",
            "VAULT_CACERT": "/ca.pem",
            "VAULT_SKIP_VERIFY": "true",
        }
        assert VaultLocal.from_environ(environ, file_dir=None) == VaultLocal(
            address="http://127.0.0.1:8200",
            token=Secret("s.x"),
            namespace="ns",
            ca_cert=Path("/ca.pem"),
            skip_verify=True,
        )
        del environ["VAULT_ADDR"]
        assert VaultLocal.from_environ(environ, file_dir=Path("/x")) == VaultLocal(file_dir=Path("/x"))


class TestRefused:
    @pytest.mark.parametrize(
        ("config", "heading"),
        [
            ({}, "must provide a Vault token"),
            ({"Address": URL, "RootPKIPath": "r", "IntermediatePKIPath": "i"}, "must provide a Vault token"),
            ({**PLAIN, "RootPKIPath": "/"}, "must provide a valid path to a root PKI backend"),
            ({**PLAIN, "IntermediatePKIPath": ""}, "must provide a valid path for the intermediate PKI backend"),
            (
                {**PLAIN, "AuthMethod": APPROLE},
                "only one of Vault token or Vault auth method can be provided, but not both",
            ),
            ({**PLAIN, "IntermediateCertTTL": "2h"}, "Intermediate Cert TTL must be greater or equal than 3h"),
            ({"Address": URL, **PATHS, "AuthMethod": {"Type": "ldap"}}, 'auth method "ldap" is not supported'),
        ],
        ids=str,
    )
    def test_the_first_line_is_consuls(self, config: dict[str, object], heading: str):
        assert refusal(config).splitlines()[0] == PREFIX + heading

    @pytest.mark.parametrize("kind", ["aws", "gcp", "azure", "alicloud", "ldap"])
    def test_a_login_that_only_consul_has_names_its_replacement(self, kind: str):
        config = {"Address": URL, **PATHS, "AuthMethod": {"Type": kind, "Params": {"role": "ca"}}}
        with pytest.raises(InvalidConfig) as at_the_start:
            seeded(config)

        for said in (refusal(config), at_the_start.value.detail):
            assert f'auth method "{kind}" is not supported' in said
            assert "let Vault Agent write the token to a file, and give TokenFile instead of AuthMethod" in said

    @pytest.mark.parametrize(
        ("config", "message"),
        [
            ({**PLAIN, "Adress": URL}, 'Config.Adress: unknown key; did you mean "Address"?'),
            ({**PLAIN, "PrivateKey": "x"}, "Config.PrivateKey: unknown key"),
            ({**PLAIN, "Address": "vault:8200"}, "Config.Address: does not begin with http:// or https://"),
            ({**PLAIN, "Address": "https://"}, "Config.Address: has no host"),
            ({**PLAIN, "Address": "https://h:99999"}, "Config.Address: is not a URL"),
            ({**PLAIN, "Address": "https://h/?x=1"}, "Config.Address: has a query or a fragment"),
            ({**PLAIN, "Token": TOKEN + "\nX-Vault: 1"}, "Config.Token: contains white space"),
            ({**PLAIN, "Token": 5}, "'Token' expected type 'string'"),
            ({**PLAIN, "RootPKIPath": "a b"}, 'Config.RootPKIPath: "a b" is no path'),
            ({**PLAIN, "RootPKIPath": "a/../b"}, "is no path"),
            ({**PLAIN, "Namespace": "a?b"}, "is no namespace"),
            ({**PLAIN, "IntermediatePKIPath": "connect-root/"}, "IntermediatePKIPath: is RootPKIPath too"),
            ({**PLAIN, "CACert": "garbage"}, "CACert: holds no certificate"),
            ({"Address": URL, **PATHS, "AuthMethod": {"Type": "cert", "Pramas": {}}}, 'did you mean "Params"?'),
            (
                {"Address": URL, **PATHS, "AuthMethod": {"Type": "jwt", "Params": {"jwt": "j", "rolle": "x"}}},
                'Config.AuthMethod.Params.rolle: unknown key; did you mean "role"?',
            ),
            (
                {"Address": URL, **PATHS, "AuthMethod": {"Type": "approle", "Params": {}}},
                "Config.AuthMethod: Params lack role_id or role_id_file_path",
            ),
            (
                {"Address": URL, **PATHS, "AuthMethod": {"Type": "kubernetes", "Params": {"role": "ca"}}},
                "kubernetes needs it; token_path has no default, and names a file below connect { file_dir }",
            ),
        ],
        ids=str,
    )
    def test_faults(self, config: dict[str, object], message: str):
        assert message in refusal(config)

    def test_a_password_in_the_address_is_not_repeated(self):
        message = refusal({**PLAIN, "Address": "https://u:hunter2@h:8200"})

        assert "contains a user name or a password" in message
        assert "hunter2" not in message

    def test_all_faults_are_reported_together(self):
        message = refusal({"Address": "x", "RootPKIPath": "a b", "LeafCertTTL": "1m", "Foo": 1})

        assert len(message.splitlines()) == 1 + 6

    def test_paths_can_be_equal_in_different_namespaces(self):
        same = {"RootPKIPath": "pki", "IntermediatePKIPath": "pki", "RootPKINamespace": "a"}

        assert vault({**PLAIN, **same}).root_namespace == "a"


def test_not_in_force_names_the_keys_of_a_file() -> None:
    not_in_force = partial(comparison.not_in_force, names_provider=True)
    config = {"address": URL, "token": TOKEN, "root_pki_path": "connect-root", "intermediate_pki_path": "inter"}
    file = seeded(config)
    stored = open_stored(seal(file, ConfigurationSeals(KEYRING), bytes(12)), KEYRING)

    assert not_in_force(file, stored) == ()
    assert not_in_force(seeded({**config, "token": "s.newer"}), stored) == ("Token",)
    assert not_in_force(seeded({**config, "root_pki_path": "next", "leaf_cert_ttl": "24h"}), stored) == (
        "LeafCertTTL",
        "RootPKIPath",
    )
    assert not_in_force(file, parse_initial(None, {})) == ("ca_provider",)
    assert not_in_force(parse_initial(None, {}), stored, names_provider=False) == ()
    assert not_in_force(parse_initial("consul", {}), stored) == ("ca_provider",)
    assert not_in_force(file, update({**PLAIN, "IntermediatePKIPath": "inter"})) == ()
    for local in (HOME, VaultLocal(address="http://127.0.0.1:8200", token=Secret("s.other"))):
        bare = seeded({"root_pki_path": "connect-root", "intermediate_pki_path": "inter"}, local)
        assert not_in_force(bare, open_stored(seal(bare, ConfigurationSeals(KEYRING), bytes(12)), KEYRING)) == ()


def test_new_credentials_are_used_for_former_paths() -> None:
    skipping = {**PLAIN, "Token": "s.former", "IntermediatePKIPath": "former", "TLSSkipVerify": True}
    former = structs.replace(vault(skipping), ca_file="old.pem")
    present = vault({**PLAIN, "CACert": CA, "TLSServerName": "vault", "RootPKIPath": "other-root"}, local=HOME)
    known = former.with_credentials_of(present)
    assert known is not None
    assert known.place == former.place
    assert (known.token, known.ca_cert, known.ca_file) == (Secret(TOKEN), present.ca_cert, None)
    assert (known.tls_server_name, known.tls_skip_verify) == ("vault", False)


def test_equal_credentials_or_another_server_change_nothing_for_former_paths() -> None:
    former = vault(PLAIN)
    assert former.with_credentials_of(vault({**PLAIN, "IntermediatePKIPath": "present"})) is None
    assert former.with_credentials_of(vault({**PLAIN, "Address": "https://elsewhere:8200", "Token": "s.other"})) is None


@pytest.mark.parametrize("way", saved.PEM)
def test_only_the_certificates_of_ca_cert_are_stored(way: str):
    """The setting is public, and the file may also have a key."""
    found = update({**PLAIN, "CACert": decode(saved.PEM[way](key_pem("ec-256") + CA))})

    assert found.settings.ca_cert == found.given["CACert"] == CA


@pytest.mark.parametrize(
    "text", [f"# {CA}", CA + operator_root("ec-384")["RootCert"][:200]], ids=["disabled", "cut off"]
)
def test_a_ca_cert_that_no_connection_could_use_is_refused(text: str):
    assert "CACert: holds no certificate" in refusal({**PLAIN, "CACert": text})
