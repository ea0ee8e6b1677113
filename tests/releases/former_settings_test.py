"""Configuration files of release 8dec811 are valid."""

import json

import pytest

from caserver.cli.frame.flags import UsageError
from caserver.cli.frame.verbs import VERBS
from caserver.common.settings.document import parse_hcl, read
from caserver.server.config.agent_config import AgentConfig
from caserver.server.config.interfaces import expand
from tests.testkit.builders.server_configs import MACHINE

FORMER, NEW = "limits { http_strangers_per_second = 7 }", "limits { http_unauthenticated_per_second = 8 }"


def load(*pieces, **environ):
    return AgentConfig.load([], flags={"dev": True, "hcl": pieces}, environ=environ, hostname="n1")


@pytest.mark.parametrize(("pieces", "limit"), [((), 6), ((FORMER,), 7), ((FORMER, NEW), 8), ((NEW, FORMER), 7)])
def test_the_last_source_wins_under_either_name(pieces, limit):
    config = load(*pieces, CASERVER_LIMITS_HTTP_STRANGERS_PER_SECOND="6")

    assert (config.limits.http_unauthenticated_per_second, config.warnings) == (limit, ())


def test_keys_without_a_meaning_are_ignored():
    config = load(
        "audit { rpc_enabled = true }\nui_config { hcp_enabled = false }",
        'connect { ca_config { token_source = "VAULT_TOKEN" } }',
    )

    assert config.connect.ca_config == {}


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ('a = [(1), ((\n"x"\n))]', [1, "x"]),
        ("a = - 1", -1),
        ("a {, b = 1,, c = 2 }", {"b": 1, "c": 2}),
        ("a = <<EOF \nx\nEOF \t\n", "x\n"),
        ("a = <<-EOF\r\n  x\r\n\r\n  y\r\n  EOF\r\n", "x\r\n\r\ny\r\n"),
    ],
)
def test_hcl(text, value):
    found = parse_hcl("a.hcl", text)

    assert (found.values, found.faults) == ({"a": value}, ())


@pytest.mark.parametrize(
    "text", ["a = (1", "a = ()", "a = )", "a = (1 + 2)", 'a = file("x")', pytest.param("a = " + "(" * 9999, id="deep")]
)
def test_expressions_are_refused(text):
    assert parse_hcl("a.hcl", text).faults


def test_a_json_file_may_have_many_values(tmp_path):
    (tmp_path / "a.json").write_text(json.dumps({"services": [{"name": "web"}] * 3000}))

    assert not read(tmp_path / "a.json").faults


@pytest.mark.parametrize(
    ("template", "result"),
    [
        ("GetPrivateIPs", "10.1.2.3 192.168.7.8 fd00::5"),
        ("GetPublicIPs", "8.8.4.4"),
        ("GetInterfaceIPs 'lo'", "127.0.0.1 ::1"),
        ('GetPrivateInterfaces | include "network" "10.0.0.0/8" | attr "address"', "10.1.2.3"),
        ('GetPublicInterfaces | attr "address"', "8.8.4.4"),
        (
            'GetAllInterfaces | include "name" "^eth" | exclude "type" "IPv6" | join "address" " "',
            "10.1.2.3 192.168.7.8",
        ),
        ('GetAllInterfaces | include "address" "^192" | attr "address"', "192.168.7.8"),
        ('GetDefaultInterfaces | sort "address" | limit 2 | join "address" " "', "8.8.4.4 10.1.2.3"),
    ],
)
def test_address_templates(template, result):
    assert expand("{{ " + template + " }}", MACHINE) == result


@pytest.mark.parametrize("step", ['include "name" "("', 'include "network" "x"', 'include "flags" "up"', 'sort "'])
def test_an_invalid_step_of_a_template_is_an_error(step):
    with pytest.raises(ValueError, match="GetAllInterfaces"):
        expand("{{ GetAllInterfaces | " + step + ' | attr "address" }}', MACHINE)


def test_an_unknown_key_of_the_page_is_a_warning():
    (warning,) = load("ui_config { enabld = false }").warnings

    assert 'ui_config.enabld: unknown key; did you mean "enabled"?' in warning


def test_a_switch_may_be_followed_by_true_but_not_by_false():
    command = VERBS["acl token create"]

    assert command.parse(["-local", "true"]).switch("local")
    with pytest.raises(UsageError):
        command.parse(["-local", "false"])
