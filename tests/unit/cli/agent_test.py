from __future__ import annotations

import base64
import json
import re
from collections.abc import Mapping
from datetime import UTC, datetime
from pathlib import Path

import pytest
from msgspec.structs import replace

from caserver.cli import main
from caserver.cli.frame.flags import Parsed
from caserver.cli.frame.verbs import VERBS
from caserver.cli.programs.server_config import load, load_to_run
from caserver.errors import InvalidConfig
from caserver.server.keys.keyring import decode_secret
from caserver.server.raft.storage.data_dir import Marker
from caserver.server.raft.storage.file_names import MARKER_FILE
from tests.testkit.keys import key_pem
from tests.testkit.rigs.nodes import TRUST_DOMAIN, operator_root
from tests.testkit.rigs.raftlab import KEYRING


def test_keygen_prints_a_new_secret_each_time(capsys: pytest.CaptureFixture[str]) -> None:
    main(["keygen"], {})
    main(["keygen"], {})

    first, second = capsys.readouterr().out.splitlines()
    assert len(decode_secret(first)) == len(base64.b64decode(second)) == 32
    assert first != second


def test_validate_accepts_a_valid_configuration(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    path = tmp_path / "n.json"
    path.write_text(json.dumps({"connect": {"enabled": True}}))

    code = main(["validate", f"-data-dir={tmp_path}", "-server", str(path)], {"CASERVER_NODE_NAME": "n1"})

    out, err = capsys.readouterr()
    assert (code, out) == (0, "Configuration is valid!\n")
    assert "Warning: ignored settings of Consul, which have no meaning here: server\n" in err


def test_validate_reports_all_faults(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    path = tmp_path / "n.hcl"
    path.write_text('log_level = "loud"\nconnect {\n ca_config { leaf_cert_ttl = "1s" }\n}\n')

    assert main(["validate", str(path)], {}) == 1

    out, err = capsys.readouterr()
    assert out == ""
    assert err.startswith("Config validation failed:\n")
    assert f'    {path}:1: log_level: "loud" is not a log level' in err
    assert f"    {path}:3: connect.ca_config.leaf_cert_ttl: " in err
    assert "    data_dir: missing" in err


def test_validate_refuses_unusable_tls_files(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    path, other = tmp_path / "n.hcl", tmp_path / "hostname"
    other.write_text("host\n")
    path.write_text(f'data_dir = "/d"\ncert_file = "{other}"\nkey_file = "{other}"\n')

    assert main(["validate", str(path)], {}) == 1

    err = capsys.readouterr().err
    assert f"    {path}:2: cert_file: cannot read {other} (no PEM-encoded data found); " in err
    assert f"    {path}:3: key_file: cannot read {other} (no PEM-encoded data found); " in err


CLUSTER_ID = TRUST_DOMAIN.removesuffix(".consul")
KEYS = KEYRING.file_keys(MARKER_FILE)
SOUND = operator_root("ec-256", start=datetime(2020, 1, 1, tzinfo=UTC), days=20_000)
EXPIRED = operator_root("ec-256", start=datetime(2010, 1, 1, tzinfo=UTC), days=10)
FOREIGN = operator_root("ec-256", trust_domain="example.com", start=datetime(2020, 1, 1, tzinfo=UTC), days=20_000)


def seeded(directory: Path, ca_config: Mapping[str, object]) -> str:
    path = directory / "n.json"
    path.write_text(json.dumps({"data_dir": "/d", "connect": {"enabled": True, "ca_config": ca_config}}))
    return str(path)


@pytest.mark.parametrize(
    ("ca_config", "fault"),
    [
        (
            {"private_key": "-----BEGIN EC PRIVATE KEY-----\nSECRETKEY\n-----END EC PRIVATE KEY-----\n"},
            "private_key: error parsing private key: ",
        ),
        (
            {"PrivateKey": key_pem("ec-384"), "root_cert": SOUND["RootCert"]},
            "PrivateKey: does not belong to RootCert; ",
        ),
        ({**SOUND, "RootCert": "x"}, "RootCert: is not a readable certificate; "),
        ({**SOUND, "ClusterID": "11111111-2222-4333-8444-555555555555"}, "RootCert: names another trust domain"),
        (
            {**operator_root("ec-256", days=20_000, permitted="a"), "LeafDNSNames": ["{service}.a", "{service}.b"]},
            "LeafDNSNames: the Name Constraints of the root ",
        ),
        (EXPIRED, "RootCert: expired at 2010-01-11T00:00:00Z; "),
    ],
)
def test_validate_refuses_a_root_that_cannot_initialize_a_ca(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], ca_config: Mapping[str, object], fault: str
) -> None:
    assert main(["validate", seeded(tmp_path, ca_config)], {}) == 1

    err = capsys.readouterr().err
    assert f"n.json: connect.ca_config.{fault}" in err
    assert "SECRETKEY" not in err


def test_validate_accepts_an_operators_root_and_its_key(tmp_path: Path) -> None:
    assert main(["validate", seeded(tmp_path, SOUND)], {}) == 0
    assert main(["validate", seeded(tmp_path, {**SOUND, "ClusterID": CLUSTER_ID})], {}) == 0
    assert main(["validate", seeded(tmp_path, {"private_key": key_pem("rsa-2048")})], {}) == 0


def test_an_expired_root_in_the_file_does_not_prevent_a_start(tmp_path: Path) -> None:
    parsed = Parsed({"config-file": [seeded(tmp_path, EXPIRED)]})

    assert load(parsed, {}).connect.enabled
    with pytest.raises(InvalidConfig, match="expired"):
        load(parsed, {}, check_expiry=True)


def test_faults_of_the_root_are_warnings_once_the_cluster_is_initialized(tmp_path: Path) -> None:
    path = seeded(tmp_path, {**SOUND, "PrivateKey": key_pem("ec-384")})
    document = json.loads(Path(path).read_text())
    Path(path).write_text(json.dumps({**document, "data_dir": str(tmp_path)}))
    parsed = Parsed({"config-file": [path]})
    marker = Marker.of("n", ["n"])

    for of_no_cluster in (None, b"{", marker.encode(KEYS)):
        if of_no_cluster is not None:
            (tmp_path / "node.json").write_bytes(of_no_cluster)
        with pytest.raises(InvalidConfig, match="does not belong to RootCert"):
            load_to_run(parsed, {})

    (tmp_path / "node.json").write_bytes(replace(marker, initialised=True, cluster_id=CLUSTER_ID).encode(KEYS))
    warnings = load_to_run(parsed, {}).warnings
    assert any("ca_config.PrivateKey: does not belong to RootCert" in warning for warning in warnings)
    assert any(f"cluster {CLUSTER_ID} is initialized already" in warning for warning in warnings)

    Path(path).write_text(json.dumps({**document, "data_dir": str(tmp_path), "log_level": "loud"}))
    with pytest.raises(InvalidConfig, match="log_level"):
        load_to_run(parsed, {})


def test_a_root_without_a_cluster_id_gets_the_commands_that_create_one(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    main(["validate", seeded(tmp_path, FOREIGN)], {})

    err = capsys.readouterr().err
    proposed = re.search(r'RootCert: contains no cluster ID, and ClusterID is not set; set ClusterID = "([^"]+)"', err)
    assert proposed
    assert "    openssl req -x509 " in err
    assert f"subjectAltName=URI:spiffe://{proposed[1]}.consul" in err


def test_validate_needs_a_file(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["validate"], {}) == 1
    assert capsys.readouterr().err == "Must specify at least one config file or directory\n"


def test_flags_override_environment_and_files(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    path = tmp_path / "n.hcl"
    path.write_text('data_dir = "/d"\nlog_level = "also loud"')

    code = main(["validate", "-quiet", "-log-level=debug", str(path)], {"CASERVER_LOG_LEVEL": "loud"})

    assert (code, capsys.readouterr().out) == (0, "")


def test_join_flags_are_refused_with_the_peer_blocks_to_write(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    words = ["agent", "-server", "-bootstrap-expect=3", "-retry-join=10.0.0.1", "-retry-join", "10.0.0.2"]

    assert main([*words, f"-data-dir={tmp_path}"], {}) == 1

    err = capsys.readouterr().err
    assert err.startswith("The configuration has faults:\n")
    assert 'address = "10.0.0.1"' in err
    assert 'address = "10.0.0.2"' in err


def test_an_agent_with_a_faulty_configuration_does_not_start(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["agent", f"-config-file={tmp_path / 'none.hcl'}"], {}) == 1
    assert "none.hcl: cannot be read (No such file or directory)" in capsys.readouterr().err


def test_validate_checks_an_external_provider(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (tmp_path / "token").write_text("s.x")
    path = tmp_path / "v.hcl"

    def validated(token: str, environ: Mapping[str, str]) -> str:
        path.write_text(
            f'data_dir = "/d"\nconnect {{\n enabled = true\n ca_provider = "vault"\n file_dir = "{tmp_path}"\n'
            f' ca_config {{\n  {token}\n  root_pki_path = "r"\n  intermediate_pki_path = "i"\n }}\n}}\n'
        )
        code = main(["validate", str(path)], environ)
        err = capsys.readouterr().err
        assert code == int("connect." in err)
        return err.partition("Warning: ")[0]

    home = {"VAULT_ADDR": "http://127.0.0.1:8200", "VAULT_TOKEN": "s.y"}
    assert validated('address = "https://v"\n  token_file = "token"', {}) == ""
    assert validated("", home) == ""
    assert f'v.hcl:7: connect.ca_config.token_file: there is no "tokne" in {tmp_path}' in validated(
        'token_file = "tokne"', home
    )
    missing = validated('address = "https://elsewhere"', home)
    assert "ca_config.token: is missing; give token, token_file or auth_method; VAULT_TOKEN of this server" in missing
    assert 'v.hcl:7: connect.ca_config.adress: unknown key; did you mean "address"?' in validated('adress = "x"', home)


@pytest.mark.parametrize(
    ("given", "message"),
    [
        ('leaf_cert_tll = "24h"', 'leaf_cert_tll: unknown key; did you mean "leaf_cert_ttl"?'),
        ('LeafCertTll = "24h"', 'LeafCertTll: unknown key; did you mean "LeafCertTTL"?'),
        ('root_cert = "x"', "private_key: is missing beside root_cert"),
        ('private_key = "x"', "private_key: "),
    ],
)
def test_a_fault_names_keys_as_the_file_spells_them(
    given: str, message: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = tmp_path / "n.hcl"
    path.write_text(f'data_dir = "/d"\nconnect {{\n enabled = true\n ca_config {{\n {given}\n }}\n}}\n')

    assert main(["validate", str(path)], {}) == 1
    assert f"connect.ca_config.{message}" in capsys.readouterr().err


def test_hcl_flags_override_files_and_flags(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    path = tmp_path / "n.hcl"
    path.write_text('data_dir = "/d"\nconnect {\n  enabled = true\n  ca_config { leaf_cert_ttl = "24h" }\n}\n')
    pieces = ["-hcl", 'log_level = "warn"', '-hcl=connect { ca_config { LeafCertTTL = "48h" } }']

    parsed = VERBS["agent"].parse([f"-config-file={path}", "-log-level=debug", *pieces])
    config = load(parsed, {})

    assert (config.log_level, config.connect.enabled) == ("warn", True)
    assert config.connect.ca_config == {"LeafCertTTL": "48h"}
    assert main(["validate", "-hcl", "data_dir = [", str(path)], {}) == 1
    assert "    -hcl:1:13: unexpected end of file" in capsys.readouterr().err


def test_config_format_overrides_file_names(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    path = tmp_path / "agent.conf"
    path.write_text('data_dir = "/d"\n')

    for given in (path, tmp_path):
        assert load(VERBS["agent"].parse([f"-config-dir={given}", "-config-format=hcl"]), {}).data_dir == Path("/d")
    assert main(["validate", "-config-format=json", str(path)], {}) == 1
    assert main(["validate", "-config-format=yaml", str(path)], {}) == 1
    err = capsys.readouterr().err
    assert "invalid JSON" in err
    assert "-config-format must be either 'hcl' or 'json'" in err


def test_the_flags_of_consul_agent_are_accepted() -> None:
    """The flags of ``consul agent`` 1.8, each with a value."""
    valued = """advertise=10.0.0.2 advertise-wan allow-write-http-from=10.0.0.0/8 alt-domain bind=10.0.0.1 bootstrap-expect=1
        check_output_max_size client=127.0.0.1 data-dir datacenter default-query-time dns-port=-1 domain encrypt grpc-port
        http-port=1 https-port=-1 log-file log-level=info log-rotate-bytes log-rotate-duration log-rotate-max-files
        max-query-time node node-id node-meta pid-file primary-gateway protocol raft-protocol recursor
        retry-interval retry-interval-wan retry-max retry-max-wan segment serf-lan-allowed-cidrs serf-lan-bind
        serf-lan-port serf-wan-allowed-cidrs serf-wan-bind serf-wan-port server-port=2 ui-content-path ui-dir"""
    switches = """bootstrap disable-host-node-id disable-keyring-file enable-local-script-checks enable-script-checks
        log-json non-voting-server server syslog ui"""
    words = [f"-{word}" if "=" in word else f"-{word}=x" for word in valued.split()]

    config = load(VERBS["agent"].parse([*words, *(f"-{word}" for word in switches.split())]), {})

    assert config.own_address == "10.0.0.2"
    assert [str(each) for each in config.http.write_from] == ["10.0.0.0/8"]
    assert config.warnings[-1].startswith("ignored settings of Consul, which have no meaning here: ")


@pytest.mark.parametrize("is_directory", [False, True])
@pytest.mark.parametrize(
    ("name", "text"),
    [("a.hcl", 'workload "web" { directory = "/run/web" }'), ("a.json", '{"workload": {"web": {"directory": "/w"}}}')],
)
def test_validate_accepts_the_file_of_a_workload_agent(tmp_path, capsys, name, text, is_directory):
    (tmp_path / name).write_text(text)
    path = tmp_path if is_directory else tmp_path / name

    assert (main(["validate", str(path)], {}), main(["validate", "-quiet", f"-config-file={path}"], {})) == (0, 0)
    assert capsys.readouterr() == ("Configuration is valid!\n", "")


@pytest.mark.parametrize(
    ("text", "faults"),
    [
        ('workload "web" { directory = "/w", drectory = "/w" }', ["workload.web.drectory"]),
        ('servers = ["ca1:8500"]', ["workload"]),
        ('data_dir = "/d"\nservers = ["ca1:8500"]', ["servers"]),  # a server with a wrong key
    ],
)
def test_validate_reports_the_faults_of_the_right_kind_of_file(tmp_path, capsys, text, faults):
    (tmp_path / "a.hcl").write_text(text)

    assert main(["validate", str(tmp_path / "a.hcl")], {}) == 1
    heading, *lines = capsys.readouterr().err.splitlines()
    assert heading == "Config validation failed:"
    assert [re.match(r"    (?:\S+:\d: )?([\w.]+):", each)[1] for each in lines] == faults


@pytest.mark.parametrize("words", [["validate"], ["audit", "verify", "audit.log"], ["operator", "recover", "export"]])
def test_a_missing_cluster_secret_is_not_replaced_by_a_new_one(tmp_path, capsys, words):
    file = tmp_path / "a.hcl"
    file.write_text(f'data_dir = "{tmp_path}"\nnode_name = "a"\npeer "a" {{ address = "127.0.0.1" }}')

    assert main([*words, f"-config-file={file}", *([f"-out={tmp_path}/out"] if "export" in words else [])], {}) == 1
    err = capsys.readouterr().err
    assert "cluster_secret_file or CASERVER_CLUSTER_SECRET_FILE" in err
    assert "keygen" not in err


@pytest.mark.parametrize(
    ("files", "warned"),
    [(None, ["connect.pkcs11"]), ([], ["connect.pkcs11.module", "connect.pkcs11.pin_file"]), (["module", "pin"], [])],
)
def test_validate_warns_of_an_hsm_that_this_server_cannot_use(tmp_path, capsys, files, warned):
    device = {"module": str(tmp_path / "module"), "token": "mesh", "pin_file": str(tmp_path / "pin")}
    connect = {"enabled": True, "ca_provider": "pkcs11"} | ({} if files is None else {"pkcs11": device})
    (path := tmp_path / "n.json").write_text(json.dumps({"connect": connect}))
    for name in files or ():
        (tmp_path / name).touch(mode=0o600)

    assert main(["validate", f"-data-dir={tmp_path}", str(path)], {"CASERVER_NODE_NAME": "n1"}) == 0

    lines = capsys.readouterr().err.splitlines()
    assert [line.split(": ")[1] for line in lines if "pkcs11" in line] == warned


@pytest.mark.parametrize(
    ("key", "value", "code", "shown"),
    [
        ("module", "/opt/a\n", 0, r"/opt/a\n: "),
        ("module", "/opt/a\0b", 1, "it has a null byte"),
        ("pin_file", "/opt/a\0b", 1, "it has a null byte"),
    ],
)
def test_validate_explains_control_characters_in_the_paths_of_a_device(tmp_path, capsys, key, value, code, shown):
    device = {"module": str(tmp_path), "token": "mesh", "pin_file": str(tmp_path / "pin"), key: value}
    (path := tmp_path / "n.json").write_text(json.dumps({"connect": {"pkcs11": device}}))

    assert main(["validate", f"-data-dir={tmp_path}", str(path)], {"CASERVER_NODE_NAME": "n1"}) == code

    assert f"connect.pkcs11.{key}: {shown}" in capsys.readouterr().err
