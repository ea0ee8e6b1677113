"""The signer's settings, and its rules from account to service."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from caserver.cli import main
from caserver.common.text.fields import Fields
from caserver.errors import InvalidConfig
from caserver.host.signer.rules import NoService, read_rules
from caserver.host.signer.settings import read_settings

IN_POD = {"KUBERNETES_SERVICE_HOST": "fd00::1", "KUBERNETES_SERVICE_PORT": "6443"}
SERVERS = 'servers = ["https://caserver:8501"]\n'


def read(tmp_path, text, environ=IN_POD):
    (tmp_path / "signer.hcl").write_text(text)
    return read_settings([str(tmp_path)], environ)


def test_a_pod_needs_only_the_servers_and_gets_no_rule(tmp_path):
    settings = read(tmp_path, SERVERS)

    assert (settings.endpoint.address, settings.endpoint.token_file.name) == ("https://[fd00::1]:6443", "token")
    assert (settings.signer_name, settings.refresh_after) == ("caserver.internal/mesh", 3600)
    with pytest.raises(NoService, match="no rule gives default/default a service"):
        settings.rules.service_of("default", "default")


def test_a_service_block_comes_before_the_prefix_and_owns_its_name(tmp_path):
    text = 'service "a-web" { accounts = ["b/web", "c/front"] }\nservice "db" { accounts = ["a/pg"] }\n'
    rules = read(tmp_path, SERVERS + text + 'namespace "a" { prefix = "a-" }').rules

    assert [rules.service_of(*each) for each in (("b", "web"), ("c", "front"), ("a", "pg"), ("a", "api"))] == [
        *("a-web", "a-web", "db", "a-api")
    ]
    with pytest.raises(NoService, match="a-web belongs to other accounts"):
        rules.service_of("a", "web")
    with pytest.raises(NoService):
        rules.service_of("b", "front")


NAMES = st.sampled_from(["a", "b", "a-b", "b-a", "a-b-a"])


@pytest.mark.slow
@given(
    st.dictionaries(NAMES, st.sampled_from(["", "a-", "b-", "a-b-", "b-a-", "a"]), max_size=3),
    st.dictionaries(NAMES, st.tuples(NAMES, NAMES), max_size=2),
)
def test_two_accounts_never_share_a_service_that_no_block_gives_both(prefixes, services):
    blocks = {name: {"accounts": ["/".join(each)]} for name, each in services.items()}
    top = Fields({"namespace": {name: {"prefix": each} for name, each in prefixes.items()}, "service": blocks})
    rules, found = read_rules(top), []
    for namespace in () if top.faults else NAMES.elements:
        for account in NAMES.elements:
            try:
                found.append(rules.service_of(namespace, account))
            except NoService:
                assert (namespace, account) not in services.values()

    assert len(found) == len(set(found))


@pytest.mark.parametrize(
    ("text", "fault"),
    [
        ('service "web" { accounts = ["web"] }', '"web" is not a service account'),
        ('service "web" { accounts = ["*/web"] }', '"*/web" is not a service account'),
        ('service "web" { account = ["a/web"] }', "service.web.accounts: missing"),
        ('service "a/b" { accounts = ["a/web"] }', "a slash"),
        ('service "a" { accounts = ["n/x"] }\nservice "b" { accounts = ["n/x"] }', "n/x also has the service a"),
        ('namespace "a" {}', 'add prefix = "a-"'),
        ('namespace "*" { prefix = "x" }', "is not a namespace"),
        ('namespace "a" { prefix = "" }\nnamespace "b" { prefix = "" }', "both could get the same service"),
        ('namespace "a" { prefix = "a-" }\nnamespace "a-b" { prefix = "a-b-" }', "both could get the same service"),
        ('signer_name = "mesh"', "is not a name for a signer"),
        ('signer_name = "kubernetes.io/mesh"', "is not a name for a signer"),
        ('refresh_after = "5m"', "refresh_after"),
        ("refresh_after = 3600", 'write "3600s"'),
        ('cluster_name = "a b"', "is not a DNS label"),
        ('state_dir = "/var/lib/x"', "a signer cannot join"),
        ('kubernetes { address = "http://127.0.0.1:8001" }', "not the URL of an API server"),
        ('workload "web" {}', "workload"),
    ],
)
def test_a_fault_names_its_key_and_the_remedy(tmp_path, text, fault):
    with pytest.raises(InvalidConfig) as raised:
        read(tmp_path, SERVERS + text)

    assert fault in raised.value.detail


def test_the_command_reports_all_faults_outside_a_pod(tmp_path, capsys):
    (tmp_path / "signer.hcl").write_text("")

    assert main(["signer", f"-config-file={tmp_path}"], {}) == 1

    errors = capsys.readouterr().err
    assert "servers: missing" in errors
    assert "run the signer in a pod" in errors
