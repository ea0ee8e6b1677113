"""``validate`` recognizes each kind of our files, also a broken one, and names the true cause of a refusal."""

import json

import pytest

from caserver.cli import main
from caserver.common.settings.document import BLOCKS_MAX
from tests.testkit.keys import key_pem

SERVER = 'data_dir = "/d"\nconnect {\n  enabled = true\n}\n'
WORKLOAD = 'servers = ["ca1:8500"]\nworkload "web" {\n  directory = "${dir}/web"\n}\n'
SIGNER = 'servers = ["https://ca1:8501"]\nsecret "shop/web-tls" {\n  service = "web"\n}\n'
POD_SIGNER = 'servers = ["https://ca1:8501"]\nservice "web" {\n  accounts = ["shop/web"]\n}\n'
MESH = """\
auth_method "ci" {
  config {
    jwks_url = "https://example.org/keys"
    bound_issuer = "https://example.org"
    bound_audiences = ["ca"]
  }
  binding_rule { bind_name = "web" }
  binding_rule { bind_name = "db" }
}
"""
KINDS = {"server": SERVER, "workload": WORKLOAD, "signer": SIGNER, "signer of pods": POD_SIGNER, "mesh": MESH}
each_kind = pytest.mark.parametrize("text", KINDS.values(), ids=KINDS)


@pytest.fixture
def faults(tmp_path, capsys, monkeypatch):
    monkeypatch.chdir(tmp_path)

    def validating(text, name="a.hcl"):
        (tmp_path / name).write_text(text)
        code = main(["validate", "-format=json", name], {})
        out, err = capsys.readouterr()
        found = json.loads(out)["Faults"]
        assert (code, "Note:" in err) == (int(bool(found)), False)
        return found

    return validating


@each_kind
def test_a_sound_file_is_valid(faults, text):
    assert faults(text) == []


@each_kind
def test_a_missing_brace_is_the_only_fault(faults, text):
    (fault,) = faults(text.removesuffix("}\n"))

    assert 'unexpected end of file, expected a key or "}"' in fault


@each_kind
@pytest.mark.parametrize("mark", ["<<<<<<< HEAD", "=======", ">>>>>>> main", "||||||| base"])
def test_a_merge_conflict_is_named(faults, text, mark):
    assert faults(f"{mark}\n{text}") == [
        "a.hcl:1:1: the line is a mark of a merge conflict; resolve the merge conflict, and remove its marks"
    ]


def test_a_merge_conflict_in_json_is_named(faults):
    (fault,) = faults('{\n<<<<<<< HEAD\n  "ca": {}\n=======\n>>>>>>> main\n}', "a.json")

    assert "resolve the merge conflict" in fault


@pytest.mark.parametrize(
    ("text", "wrong", "right"),
    [
        ('servce "db" {}', "servce", "service"),
        ('services "db" {}', "services", "service"),
        ('polcy "p" { rules = "" }', "polcy", "policy"),
        ('worklod "web" { directory = "/w" }', "worklod", "workload"),
        (SIGNER.replace("secret", "secrets"), "secrets", "secret"),
        ('data_dr = "/d"', "data_dr", "data_dir"),
    ],
)
def test_the_advice_for_a_misspelt_key_makes_the_file_valid(faults, text, wrong, right):
    assert f'{wrong}: unknown key; did you mean "{right}"?' in "\n".join(faults(text))
    assert faults(text.replace(wrong, right)) == []


def test_the_file_of_a_signer_is_checked(faults):
    (fault,) = faults(SIGNER.replace("shop/web-tls", "web-tls"))

    assert "not the name of a Secret" in fault


@pytest.mark.parametrize("path", ["/opt/ca/key.pem", "key.pem", "${dir}/key"])
def test_a_path_instead_of_a_key_is_named(faults, path):
    text = 'data_dir = "/d"\nconnect {{\nenabled = true\nca_config {{\nprivate_key = {}\n}}\n}}\n'.format

    (fault,) = faults(text(f'"{path}"'))

    assert "looks like a path, but must be the text of that file: paste it between the lines <<EOF and EOF" in fault
    assert faults(text(f"<<EOF\n{key_pem('ec-256')}EOF")) == []


@pytest.mark.parametrize(
    "settings",
    [
        {"ca_config": {"private_key": key_pem("ec-256"), "root_cert": "/opt/root.pem"}},
        {"ca_provider": "vault", "ca_config": {"address": "https://vault:8200", "token": "t", "ca_cert": "ca.crt"}},
    ],
    ids=["root_cert", "ca_cert"],
)
def test_a_path_instead_of_a_certificate_is_named(faults, settings):
    text = json.dumps({"data_dir": "/d", "connect": {"enabled": True, **settings}})

    assert "looks like a path" in "".join(faults(text, "a.json"))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "start", "piece", "limit"),
    [
        ("a.hcl", "", 'service "s{}" {{}}\n', "200,000 blocks"),
        ("a.hcl", 'service "s" { dns_names = [', '"{}",', "200,000 items in one list"),
        ("a.json", '{\n"service": {\n', ' "s{}": {{}},\n', "200,000 blocks"),
        ("a.hcl", 'service "s" { dns_names = [', "[1,1,1,1,1,1,1,1,1],", "1,000,000 items in its lists"),
        ("a.json", '{"service": [', "[[],[],[],[],[],[],[]],", "1,000,000 items in its lists"),
    ],
    ids=["blocks", "items", "JSON", "many lists", "many lists in JSON"],
)
def test_a_file_beyond_the_size_of_any_cluster_is_refused(faults, name, start, piece, limit):
    (fault,) = faults(start + "".join(map(piece.format, range(BLOCKS_MAX + 1))), name)

    assert f"{name}: has more than {limit}" in fault


def test_deep_nesting_ends_the_reading_of_json(faults):
    text = '{"service": ' + "[" * 600 + "]" * 600 + ", not read"

    assert faults(text, "a.json") == ["a.json: nested too deeply; a configuration has only a few levels"]


@pytest.fixture
def warnings(tmp_path, capsys, monkeypatch):
    monkeypatch.chdir(tmp_path)

    def validating(files):
        """Return the warnings about a directory with these files."""
        for name, text in files.items():
            (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / name).write_text(text if isinstance(text, str) else json.dumps(text))
        assert main(["validate", "-format=json", "."], {}) == 0
        found = json.loads(capsys.readouterr().out)["Warnings"]
        return [each for each in found if not each.startswith("cluster_secret: not set")]

    return validating


@pytest.mark.parametrize(
    ("files", "start"),
    [
        ({"a.hcl": SERVER.replace("/d", "{{ env }}")}, 'a.hcl:1: data_dir: "{{ env }}"'),
        ({"a.hcl": SERVER, "b.json": {"data_dir": "/${ENV}"}}, 'b.json:1: data_dir: "$..."'),
        ({"a.hcl": SERVER, "b.json": {"data_dir": "${dir}/${dir}"}}, 'b.json:1: data_dir: "$..."'),
        ({"a.hcl": WORKLOAD.replace('"web"', '"{{name}}"')}, 'a.hcl:2: "{{name}}"'),
        ({"a.hcl": WORKLOAD.replace("/web", "/$SECRET")}, 'a.hcl:3: workload.web.directory: "$..."'),
        ({"a.hcl": SIGNER, "b.json": {"token_file": "/$(POD)"}}, 'b.json:1: token_file: "$..."'),
    ],
)
def test_a_placeholder_in_the_file_of_a_program_causes_a_warning(warnings, files, start):
    (warning,) = (each for each in warnings(files) if "plain text" in each)

    assert warning.startswith(f"{start} counts as plain text")


@pytest.mark.parametrize(
    "files",
    [
        {"a.hcl": SERVER, "b.json": {"data_dir": "${dir}/data"}},
        {"a.hcl": SERVER + 'client_addr = "{{ GetInterfaceIP \\"lo\\" }}"'},
        {"a.hcl": SERVER.replace("/d", "/$${a}")},
        {"a.json": {"workload": {"web": {"directory": "/w", "exec": ["sh", "-c", "echo ${PID} {{.ID}}"]}}}},
    ],
    ids=["directory", "address", "escaped", "command"],
)
def test_a_template_that_is_meant_causes_no_warning(warnings, files):
    assert "plain text" not in "".join(warnings(files))


@each_kind
@pytest.mark.parametrize("name", ["more/b.hcl", "b.hcl.disabled", "b.yaml", "b.conf", "b.txt"])
def test_skipped_settings_are_named(warnings, text, name):
    (warning,) = (each for each in warnings({"a.hcl": text, name: text}) if "skipped" in each)

    assert warning.startswith(f"{name.partition('/')[0]}: skipped, because")


@pytest.mark.parametrize("text", [SERVER, WORKLOAD, SIGNER])
def test_a_broken_link_in_the_directory_of_a_program_is_named(warnings, tmp_path, text):
    (tmp_path / "b.hcl").symlink_to("gone")

    assert "b.hcl: skipped, because it is no regular file, or a broken link; repair or remove it" in warnings(
        {"a.hcl": text}
    )


def test_the_files_of_a_program_itself_are_not_taken_for_skipped_settings(warnings):
    files = {
        "a.hcl": 'state_dir = "${dir}/state"\n' + WORKLOAD,
        "state/joined.json": {"servers": []},
        "ca.pem": key_pem("ec-256"),
        "audit.log": '{"time":"now","servers":1}',
    }

    assert "skipped" not in "".join(warnings(files))


@pytest.fixture
def said(tmp_path, capsys, monkeypatch):
    monkeypatch.chdir(tmp_path)

    def validating(files, code=1):
        for name, text in files.items():
            (tmp_path / name).write_text(text)
        assert main(["validate", *files], {}) == code
        return capsys.readouterr().err

    return validating


@pytest.mark.parametrize(
    "text",
    ['service "web" { policy = "write" }', 'acl = "write"', 'operator = "read"\nservice_prefix "" { policy = "read" }'],
)
def test_the_rules_of_a_policy_are_checked_as_rules(said, text):
    assert "checked as the rules of a policy" in said({"a.hcl": text}, 0)
    assert "a.hcl: Invalid" in said({"a.hcl": text.replace("write", "wrte").replace("read", "red")})


def test_rules_get_their_faults_and_warnings(said):
    assert 'unknown member "polcy"' in said({"a.hcl": 'service "web" { polcy = "write" }'})
    assert 'did you mean "operator"' in said({"a.hcl": 'operatr = "read"'})
    assert "protects nothing" in said({"a.hcl": 'service "${var.x}" { policy = "deny" }'}, 0)
    assert "protects nothing" in said({"a.json": '{"service": {"pay*": {"policy": "deny"}}}'}, 0)


def test_a_signer_without_servers_is_no_mesh(said):
    assert "servers: missing" in said({"a.hcl": 'service "web" { accounts = ["shop/web"] }'})


def test_a_service_of_the_mesh_stays_one_with_a_key_of_another_kind(said):
    assert "known keys are dns_names" in said({"a.hcl": 'service "web" { ttl = "1h", policy = "write" }'})


@pytest.mark.parametrize(
    ("text", "command"),
    [
        ('{"Provider": "consul", "Config": {"LeafCertTTL": "1h"}}', "config replace -dry-run -config-file=a.json"),
        ('{"BoundIssuer": "a", "JWKSURL": "https://a.example"}', "auth-methods create -h"),
    ],
)
def test_a_file_that_only_servers_can_check_is_named_with_its_command(said, text, command):
    err = said({"a.json": text})

    assert (f"caserver {command}" in err, "unknown key" in err) == (True, False)


def test_files_of_two_kinds_are_told_apart(said):
    note = "Note: b.hcl is a file for `caserver apply`, but was checked as a file of a workload agent"

    assert note in said({"a.hcl": WORKLOAD, "b.hcl": MESH})
    assert "Note:" not in said({"a.hcl": WORKLOAD, "b.hcl": 'log_level = "loud"'})
