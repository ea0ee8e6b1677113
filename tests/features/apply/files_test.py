"""``caserver validate`` with files that declare the mesh."""

import json

import pytest

from caserver.cli import main
from tests.testkit.cli.applying import method
from tests.testkit.keys import key_pem

FAULTY = """\
ca {
  leaf_cert_ttl = "5m"
  leaf_cert_tll = "5h"
  private_key = "hunter2"
}
service "db" {
  dns_names = ["*.example.org", "a.org"]
  ip_addresses = ["10.0.0.0/8"]
  ttl = 900
}
service "web" { dns_names = ["A.org"] }
policy "no space" { rules = "operatr = \\"read\\"" }
policy "without" {}
auth_method "m" {
  max_token_ttl = "25h"
  config {
    jwks_url = "http://example.org"
    bound_audiences = "a"
  }
  binding_rule { bind_name = "web" }
  binding_rule {
    bind_name = "$${value.sa}"
    selectr = ""
  }
}
jwt_issuer {
  algorithm = "HS256"
  url = "example.org"
}
host "web-1" {}
polcy "p" {}
"""


@pytest.fixture
def validate(tmp_path, capsys, monkeypatch):
    monkeypatch.chdir(tmp_path)

    def validating(**files):
        """Return faults and warnings; each keyword is a file, with an underscore for its dot."""
        for name, content in files.items():
            text = content if isinstance(content, str) else json.dumps(content, indent=1)
            (tmp_path / name.replace("_", ".")).write_text(text)
        code = main(["validate", "-format=json", "."], {})
        found = json.loads(capsys.readouterr().out)
        assert code == (1 if found["Faults"] else 0)
        return found["Faults"], found["Warnings"]

    return validating


def test_all_faults_are_reported_in_the_order_of_their_lines(validate):
    faults, _ = validate(mesh_hcl=FAULTY)

    assert [" ".join(fault.split()[:2]) for fault in faults] == [
        "mesh.hcl:2: ca.leaf_cert_ttl:",
        "mesh.hcl:3: ca.leaf_cert_tll:",
        "mesh.hcl:4: ca.private_key:",
        "mesh.hcl:6: service.db:",
        "mesh.hcl:7: service.db.dns_names:",
        "mesh.hcl:8: service.db.ip_addresses:",
        "mesh.hcl:9: service.db.ttl:",
        "mesh.hcl:11: service.web:",
        "mesh.hcl:12: policy.no",
        "mesh.hcl:12: policy.no",
        "mesh.hcl:13: policy.without.rules:",
        "mesh.hcl:15: auth_method.m.max_token_ttl:",
        "mesh.hcl:16: auth_method.m.config:",
        "mesh.hcl:21: auth_method.m.binding_rule.2:",
        "mesh.hcl:23: auth_method.m.binding_rule.2.selectr:",
        "mesh.hcl:27: jwt_issuer.algorithm:",
        "mesh.hcl:28: jwt_issuer.url:",
        "mesh.hcl:30: host:",
        "mesh.hcl:31: polcy:",
    ]
    assert "hunter2" not in "".join(faults)
    assert faults[1].endswith('did you mean "leaf_cert_ttl"?')


def test_a_fault_in_json_has_its_line(validate):
    text = '{"service": {\n"a": {"ttl": "1h"},\n"b": [{\n"dns_names": ["\\/${"],\n"ttl": "1s"}]}}'

    faults, _ = validate(mesh_json=text)

    assert [fault.split(": ")[0] for fault in faults] == ["mesh.json:4", "mesh.json:5"]


def test_an_object_in_two_files_names_both(validate):
    faults, _ = validate(a_hcl='\nca {}\nservice "db" {}', b_json={"ca": {}, "service": {"db": {}, "web": {}}})

    assert faults == [
        "b.json:2: ca: given twice (first at a.hcl:2); keep one of them",
        "b.json:4: service.db: given twice (first at a.hcl:3); keep one of them",
    ]


@pytest.mark.parametrize(
    ("text", "fault"),
    [
        ('service { ttl = "1h" }\nca {}', 'service.ttl: is not a block; write service "NAME" { ... }'),
        ('policy = "p"', "policy: is not a block"),
        ("policy { p = null }", "policy.p: is not a block"),
        ("policy { p = [] }", "policy.p: is not a block"),
        ('policy { p = [{ rules = "" }, { rules = "" }] }', "given twice"),
        ('auth_method "m" {}', "auth_method.m.config: is missing"),
        ('auth_method "m" { config { claim_mappings { sub = 1 } } }', "the name of sub is not a text"),
        ('service "a" { dns_names = [%s] }' % ",".join(f'"n{n}.org"' for n in range(33)), "has 33 names"),  # noqa: UP031
        pytest.param(
            'service "a" { dns_names = [%s] }' % ",".join(f'"{number:063}.org"' for number in range(32)),  # noqa: UP031
            "have 2144 characters together; give at most 2024",
            id="long names",
        ),
        ("ca { leaf_cert_ttl = 24 }", "leaf_cert_ttl: 24 would count nanoseconds; write a duration with its unit"),
        ("jwt_issuer { rotation_period = 86400 }", "86400 would count nanoseconds"),
        ('service "db" { ttl = true }', "true would count nanoseconds"),
        ('auth_method "m" { config { not_before_leeway = 30 } }', "30 would count nanoseconds"),
        ('ca { tls_skip_verify = "maybe" }', "ca.tls_skip_verify: expected bool"),
        ("ca { auth_method { typo = 1 } }", "ca.auth_method: typo: unknown key"),
        pytest.param(f'auth_method "m" {{ display_name = "{"x" * 70_000}" }}', "the limit is 65536", id="large method"),
        pytest.param(
            f'policy "p" {{ rules = ""\ndatacenters = "{"x" * 600_000}" }}', "limit is 524288", id="large policy"
        ),
        ('service "a/b" {}', "service.a/b: SPIFFE ID"),
        ('service "a" { "\\u001b" = 1 }', "service.a.\\u001b: unknown key"),
        ('ca { provider = "consul"\naddress = "x" }', "ca.address: unknown key"),
        ("ca { intermediate_cert_ttl = [] }", "expected time.Duration"),
        ('ca { private_key_type = "rsa"\nprivate_key_bits = 256 }', "does not fit an RSA key"),
        ('policy "p" {\nrules = ""', "mesh.hcl:2:11: unexpected end of file"),
    ],
)
def test_a_fault(validate, text, fault):
    faults, _ = validate(mesh_hcl=text)

    assert fault in "".join(faults)


@pytest.mark.parametrize(
    "setting",
    [
        'leaf_cert_ttl = "8000h"',
        'private_key_type = "rsa"',
        "private_key_bits = 4096",
        'leaf_common_name = "{service}.a"',
    ],
)
def test_a_setting_is_not_judged_by_the_default_of_an_omitted_one(validate, setting):
    assert validate(mesh_hcl=f"ca {{ {setting} }}") == ([], [])


def test_a_private_key_in_a_wrong_place_is_never_shown(validate):
    key = key_pem("ec-256")
    content = {"ca": {"leaf_cert_ttl": key}, "auth_method": {"m": method(BoundIssuer=key, BoundAudiences=[key])}}

    faults, _ = validate(mesh_json=content)

    assert sum("has a private key" in fault for fault in faults) == 3
    assert key.splitlines()[1][:20] not in "".join(faults)


def test_the_empty_block_of_an_export_may_stay_beside_new_objects(validate):
    assert validate(mesh_hcl='service "a" {}\nservice {}\nservice "b" {}') == ([], [])


def test_warnings_need_no_cluster(validate):
    content = {
        "ca": {"leaf_cert_ttl": "1h"},
        "service": {"db": {"ttl": "2h"}},
        "policy": {"global-management": {"rules": ""}},
        "auth_method": {"m": method("web", "web"), "n": method("db", MachineClaim="sub")},
    }

    faults, warnings = validate(mesh_json=content)

    assert faults == []
    for text in ("2h is longer than leaf_cert_ttl", "built-in policy", "has a twin", "share their issuer"):
        assert text in "".join(warnings)


def test_more_services_than_a_cluster_takes_are_refused(validate):
    text = "".join(f'service "s{number}" {{}}\n' for number in range(5001))

    assert validate(mesh_hcl=text)[0] == [
        "mesh.hcl:5001: service.s5000: is one more than 5000 services; use leaf_dns_names"
    ]


def test_the_file_of_a_server_with_a_service_of_consul_is_no_mesh(validate):
    assert validate(a_hcl='data_dir = "data"', b_hcl='service "web" { Port = 80 }')[0] == []
    assert main(["validate", "-data-dir=data", "b.hcl"], {}) == 0


def test_a_service_of_consul_does_not_hide_the_faults_of_a_server(validate):
    assert "data_dir" in validate(server_hcl='service { Name = "web" }')[0][0]


def test_a_lifetime_that_no_cluster_allows_is_a_fault(validate):
    assert validate(mesh_hcl='service "db" { ttl = "8760h" }') == ([], [])
    assert validate(mesh_hcl='service "db" { ttl = "8761h" }')[0] == [
        "mesh.hcl:1: service.db.ttl: 8761h is too long; use at most 8760h"
    ]


@pytest.mark.parametrize(
    ("text", "is_guess"), [("", True), ("xyz {}", True), ('servce "db" {}', False), ("data_dir = 1", False)]
)
def test_the_command_says_when_it_has_guessed_the_kind_of_a_file(tmp_path, capsys, text, is_guess):
    (tmp_path / "mesh.hcl").write_text(text)

    assert main(["validate", str(tmp_path)], {}) == 1
    assert ("checked as those of a server" in capsys.readouterr().err) is is_guess


def test_a_link_that_cannot_be_followed_is_a_fault(validate, tmp_path):
    (tmp_path / "linked.hcl").symlink_to("x" * 300)

    assert "File name too long" in "".join(validate(mesh_hcl="ca {}")[0])
