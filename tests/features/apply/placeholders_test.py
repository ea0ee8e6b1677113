"""A placeholder of a template counts as plain text, so it causes a warning."""

import json

import pytest

from tests.testkit.cli import applying
from tests.testkit.cli.applying import method

site = applying.site

PLACEHOLDERS = [
    "${var.protected}",
    "$${x}",
    "%{ if x }",
    "{{ name }}",
    "{% if x %}",
    "<%= x %>",
    "$NAME",
    "$(x)",
]
each_placeholder = pytest.mark.parametrize("name", PLACEHOLDERS)


def rules(name):
    return f'service_prefix "" {{ policy = "write" }}\nservice_prefix "{name}" {{ policy = "deny" }}\n'


def heredoc(text):
    return f'policy "dev" {{\n  rules = <<EOF\n{text}EOF\n}}\n'


async def warnings_of(site, content):
    return json.loads((await site.apply(content, "-format=json")).out)["Warnings"]


@each_placeholder
async def test_a_placeholder_in_a_heredoc_is_named_with_its_line_in_each_run(site, name):
    for _ in range(2):
        (warning,) = await warnings_of(site, heredoc(rules(name)))
        assert warning.startswith("mesh.hcl:4: policy.dev.rules: ")

    assert warning in (await site.run("validate", str(site.directory))).err


@each_placeholder
async def test_a_placeholder_in_json_is_named_with_its_line(site, name):
    (warning,) = await warnings_of(site, {"policy": {"dev": {"rules": rules(name)}}})

    assert warning.startswith("mesh.json:4: policy.dev.rules: ")


async def test_the_remedy_ends_the_warning(site):
    text = 'service "{{ name }}" { ttl = "1h" }'

    (warning,) = await warnings_of(site, text)

    assert warning == (
        'mesh.hcl:1: "{{ name }}" counts as plain text, because caserver fills in no templates; write the value itself. '
        'To keep the text, write its "{" as \\u007b, in quotes'
    )
    assert "No changes" in (out := (await site.apply(text.replace("{", "\\u007b", 1))).out)
    assert "Warning" not in out


async def test_a_selector_and_a_setting_of_an_auth_method_are_checked_but_not_a_bind_name(site):
    content = method(("${value.subject}", 'value.subject != "${var.thief}"'), BoundAudiences=["{{ aud }}"])

    found = [each for each in await warnings_of(site, {"auth_method": {"m": content}}) if "plain text" in each]

    assert [each.split(": ")[1] for each in found] == [
        "auth_method.m.config.BoundAudiences.1",
        "auth_method.m.binding_rule.1.selector",
    ]


async def test_a_comment_causes_no_warning(site):
    assert await warnings_of(site, "# ${a}\n" + heredoc('  # ${b}\noperator = "read"\n')) == []


@pytest.mark.parametrize("form", ["hcl", "json"])
async def test_an_export_applies_unchanged_and_without_a_warning(site, form):
    names = [*PLACEHOLDERS, "${{ x }}", "{{{%{{", "$$$A%%{<%{"]
    policies = {f"p{number}": {"rules": rules(name), "description": name} for number, name in enumerate(PLACEHOLDERS)}
    services = {name: {"ttl": "1h"} for name in names}
    await site.apply({"policy": policies, "service": services, "auth_method": {"m": method("${value.subject}")}})
    before = await site.exported()
    text = (await site.run("export", f"-format={form}")).out
    file = site.file(text, f"export.{form}")

    assert await site.run("apply", file, "-prune") == (0, "No changes: the cluster has all that is declared.\n", "")
    await site.apply("policy {}\nservice {}\nauth_method {}", "-prune")
    assert "plain text" not in (await site.run("apply", file)).out
    assert await site.exported() == before
    assert "${value.subject}" in text


@pytest.mark.parametrize("name", ["*", "pay*"])
async def test_a_wildcard_in_a_rule_is_named(site, name):
    text = heredoc(f'service "{name}" {{ policy = "deny" }}\n')

    (warning,) = await warnings_of(site, text)

    assert f'write service_prefix "{name[:-1]}"' in warning
    assert warning in (await site.run("validate", str(site.directory))).err
    assert await warnings_of(site, text) == []


@pytest.mark.parametrize("name", [*PLACEHOLDERS, "pay*"])
async def test_the_commands_for_policies_warn_of_a_name(site, name):
    file = site.file(rules(name), "rules.hcl")

    for words in (("policies", "create", "dev"), ("acl", "policy", "update", "-name=dev")):
        ended = await site.run(*words, f"-rules=@{file}")
        assert f'service_prefix "{name}"' in ended.err
        assert "protects nothing" in ended.err
    assert (await site.run("policies", "update", "dev", f"-rules=# ${{a}}\n{rules('pay')}")).err == ""


async def test_other_commands_warn_of_a_placeholder(site):
    config = site.file(method(BoundIssuer="${var.host}")["config"], "config.json")
    rule = ("binding-rules", "create", "-method=m", "-bind-name=${value.subject}")
    settings = site.file({"Provider": "consul", "Config": {"PrivateKeyType": "{{ type }}"}}, "ca.json")

    for words, placeholder in (
        (("auth-methods", "create", "-name=m", f"-config=@{config}"), "${var.host}"),
        ((*rule, '-selector=value.subject != "{{ thief }}"'), "{{ thief }}"),
        (("config", "replace", f"-config-file={settings}"), "{{ type }}"),
        (("config", "set", "Token=${TOKEN}"), "${TOKEN}"),
        (("services", "deny", "${SERVICE}"), "${SERVICE}"),
    ):
        assert f'"{placeholder}" counts as plain text' in (await site.run(*words, code=None)).err
    assert "plain text" not in (await site.run(*rule, "-selector=value.subject == a")).err


@pytest.mark.parametrize(("datacenters", "count"), [(["dc1", "west"], 0), (["cd1"], 1)])
async def test_a_policy_for_another_datacenter_is_named(site, datacenters, count):
    warnings = await warnings_of(site, {"policy": {"dev": {"rules": rules("shop"), "datacenters": datacenters}}})

    assert ["has no effect" in each for each in warnings] == [True] * count


@pytest.mark.parametrize("name", ["$protected", "pay-$env", "$X"])
async def test_a_variable_of_a_shell_in_a_rule_is_named(site, name):
    (warning,) = await warnings_of(site, heredoc(rules(name)))

    assert "probably protects nothing" in warning


async def test_no_part_of_a_secret_is_quoted(site):
    settings = site.file('data_dir = "/nowhere"\nacl { tokens { initial_management = "Zq$(hunter2)9" } }', "ca1.hcl")
    agent = site.file('data_dir = "/nowhere"\nacl { tokens { agent = "Zq$(hunter2)9" } }', "ca2.hcl")
    whole = site.file('{"Config": {"Token":\n"Zq{{hunter2}}9"}}', "ca.json")

    for words in (
        ("validate", str(settings)),
        ("validate", str(agent)),
        ("config", "set", "-dry-run", "Token=Zq{{hunter2}}9"),
        ("config", "set", "-dry-run", 'Token=Zq"{{hunter2}}"9'),
        ("config", "set", "-dry-run", "PIN={{hunter2}}9"),
        ("config", "set", "-dry-run", "Address=https://user:Zq$(hunter2)@vault"),
        ("config", "set", "-dry-run", "AuthMethod.Params.SecretID=Zq{{hunter2}}9"),
        ("connect", "ca", "set-config", "-dry-run", f"-config-file={whole}"),
    ):
        printed = (await site.run(*words, code=None)).err
        assert ("counts as plain text" in printed, "hunter2" in printed) == (True, False), printed
