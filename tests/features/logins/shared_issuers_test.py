"""The commands name a rule that admits other customers of its issuer. The keys are static, so no issuer is asked."""

import json

import pytest

from tests.testkit.api.acl_world import put
from tests.testkit.api.logging_in import RULE
from tests.testkit.api.machines import attempt, join, log_in, put_rule
from tests.testkit.api.revoking import read
from tests.testkit.builders import jwts
from tests.testkit.builders.cloud_jwts import GITHUB, github
from tests.testkit.cli import at_leader, auth_methods

world = auth_methods.world
run = at_leader.run
write = auth_methods.write

OPEN = "is open to other customers of GitHub Actions"


def members(**changes):
    return {
        "BoundIssuer": GITHUB,
        "JWTValidationPubKeys": None,
        "JWKS": {"keys": [jwts.jwk("rsa-2048", "1")]},
        "ClaimMappings": {"ref": "ref", "repository_owner": "owner"},
    } | changes


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize(("claim", "send"), [("", log_in), ("run_id", join)])
async def test_an_open_rule_works_and_is_named_until_it_is_corrected(world, run, write, claim, send):
    assert await write("create cloud", **members(MachineClaim=claim)) == []
    created = await run(
        """binding-rules create -method=cloud -bind-name=web -selector='value.ref=="refs/heads/main"'"""
    )
    (rule_id,) = world.leader_log.state.acl.binding_rules
    updated = await run(f"binding-rules update {rule_id} -description=deploy")

    for printed in (created, updated, await run("doctor", None), await run("review", None)):
        assert f"{rule_id} of the auth method cloud {OPEN}" in " ".join(printed.split())
    assert "delete-logins" not in created
    assert "caserver tokens delete-logins" in " ".join((await run("doctor", None)).split())
    assert (await attempt(world, github("other"), send)).status == 200

    assert "Warning" not in await run(f"binding-rules update {rule_id} -selector=value.owner==acme")
    assert rule_id not in await run("doctor", None)
    assert [(await attempt(world, github(owner, "2"), send)).status for owner in ("other", "acme")] == [403, 200]


@pytest.mark.parametrize("before", [{"BoundIssuer": f"{GITHUB}/acme"}, {"ClaimMappings": {"repository": "ref"}}])
async def test_a_change_of_the_method_names_the_rules_that_it_opens(world, write, before):
    await write("create cloud", **members(**before))
    rule = read(await put_rule(world, selector="value.ref == x", service="web"))

    assert await write("update cloud", **members(**before)) == []
    (warning,) = await write("update cloud", **members())
    assert f"{rule['ID']} of the auth method cloud {OPEN}" in warning


async def test_a_claim_that_runs_share_is_named_to_the_operator_and_to_the_second_run(world, run, write):
    (warning,) = await write("create cloud", **members(MachineClaim="sub"))
    read(await put_rule(world, selector="value.owner == acme", service="web"))
    read(await attempt(world, github(run="1")))
    second = await attempt(world, github(run="2"))

    for printed in (warning, second.text, await run("doctor", None)):
        assert 'share the MachineClaim "sub"' in " ".join(printed.split())


async def test_only_a_client_that_asks_gets_warnings_and_can_send_that_answer_back(world, write):
    await write("create cloud", **members())
    answer = read(await put(world, f"{RULE}?check", {"AuthMethod": "cloud", "BindType": "service", "BindName": "web"}))

    assert OPEN in answer["Warnings"][0]
    assert "Warnings" not in read(await put(world, f"{RULE}/{answer['ID']}", answer))


async def test_a_caller_without_acl_read_learns_neither_rule_nor_issuer(world, write):
    await write("create cloud", **members())
    rule = read(await put_rule(world, service="web"))
    read(await put(world, "/v1/acl/policy", {"Name": "monitor", "Rules": 'operator = "read"'}))
    token = read(await put(world, "/v1/acl/token", {"Policies": [{"Name": "monitor"}]}))

    verdict = json.dumps(read(await world.fetch("GET", "/v1/operator/checks", {"X-Consul-Token": token["SecretID"]})))

    assert [text in verdict for text in ("BindingRuleOpen", rule["ID"], "GitHub")] == [True, False, False]
    assert "with acl:read names it" in verdict


async def test_a_restore_names_the_open_rule_that_it_brings_back(world, run, write, tmp_path):
    await write("create cloud", **members())
    rule = read(await put_rule(world, service="web"))
    await run(f"backup {tmp_path}/open.snap")
    assert OPEN not in " ".join((await run(f"restore -dry-run {tmp_path}/open.snap")).split())

    await run(f"binding-rules update {rule['ID']} -selector=value.owner==acme")

    for flag in ("-dry-run", ""):
        assert OPEN in " ".join((await run(f"restore {flag} {tmp_path}/open.snap")).split())
