"""``apply`` when it is interrupted, when others write at the same time, and when it would lock its caller out."""

import asyncio
import json
import os
import subprocess
import sys
from functools import partial
from itertools import count

import pytest

from tests.testkit.api.acl_world import MASTER, made_token, put
from tests.testkit.api.granting import grant, update
from tests.testkit.api.logging_in import fresh, log_in, token_of
from tests.testkit.builders import jwts
from tests.testkit.cli import applying
from tests.testkit.cli.applying import method

site = applying.site
any_site = applying.any_site

MANAGER = 'acl = "write"\noperator = "write"'
BEFORE = {
    "ca": {"leaf_cert_ttl": "72h"},
    "service": {"a": {"dns_names": "a.org"}, "b": {"dns_names": "b.org"}, "gone": {"ttl": "1h"}},
    "jwt_issuer": {"enabled": False},
    "auth_method": {"m1": method("web"), "gone": method("old")},
    "policy": {"p": {"rules": 'operator = "read"'}, "gone": {"rules": ""}},
}
AFTER = {
    "ca": {"leaf_cert_ttl": "48h"},
    "service": {"a": {"dns_names": "b.org"}, "b": {"dns_names": "a.org"}},
    "jwt_issuer": {"ttl": "1m"},
    "auth_method": {"m1": method(("web", "value.who == a"), ClaimMappings={"who": "who"}), "new": method("db")},
    "policy": {"p": {"rules": 'operator = "write"'}, "new": {"rules": ""}},
}


async def cut():
    return True


async def logs_in(world, **claims):
    return (await log_in(world, jwts.sign(fresh(world, **claims)))).status == 200


@pytest.mark.slow
@pytest.mark.parametrize("has_acted", [False, True])
async def test_the_next_run_completes_the_work_after_an_interruption_at_any_write(any_site, has_acted):
    await any_site.apply(AFTER)
    wanted = await any_site.exported()
    for number in count(1):
        await any_site.apply(BEFORE, "-prune")
        if has_acted:
            any_site.lost_answer = number
        else:
            any_site.before_write[number] = cut
        ended = await any_site.apply(AFTER, "-prune", "-format=json", code=None)
        if ended.code == 0:
            break
        assert "The next run makes a new plan" in ended.err
        assert json.loads(ended.out)["Changed"] is True
        assert await logs_in(any_site.world, who="a")
        await any_site.apply(AFTER, "-prune")
        assert await any_site.exported() == wanted

    assert number == 18


async def test_a_tightened_rule_replaces_the_broad_one_and_its_twin(site):
    await site.apply({"auth_method": {"m1": method("web", "web")}})
    assert await logs_in(site.world, sub="thief")

    await site.apply({"auth_method": {"M1": method(("web", "value.subject == a"))}})

    assert [line.split()[0] for line in site.requests if not line.startswith("GET")] == ["PUT", "DELETE", "DELETE"]
    assert await logs_in(site.world, sub="a")
    assert not await logs_in(site.world, sub="thief")


@pytest.mark.parametrize(
    ("config", "claims"),
    [
        ({"BoundIssuer": "https://public.example"}, {"iss": "https://public.example"}),
        ({"BoundAudiences": ["public"]}, {"aud": "public"}),
        ({"ClaimMappings": {"chosen": "subject"}}, {"chosen": "a"}),
        ({"ClaimMappings": {"chosen": "subject", "sub": "real"}}, {"chosen": "a"}),
    ],
)
async def test_a_former_rule_never_judges_the_jwts_of_a_new_config(site, config, claims):
    await site.apply({"auth_method": {"m1": method(("web", "value.subject == a"))}})
    stranger = {"sub": "a", **claims} if "chosen" not in claims else {"sub": "stranger", **claims}
    admitted = []

    async def try_login():
        admitted.append(await logs_in(site.world, **stranger))

    site.before_write = dict.fromkeys(range(1, 10), try_login)
    await site.apply({"auth_method": {"m1": method(("web", "value.subject == b"), **config)}})

    assert admitted == [False] * 3


async def by_hand(world, kind):
    """Change an object of BEFORE, as another operator would."""
    acl = world.log.state.acl
    rule = acl.rules_of("m1")[0]
    renamed = {"AuthMethod": "m1", "BindType": "service", "BindName": "hand"}
    answer = await {
        "ca": partial(update, world, LeafCertTTL="5h"),
        "service": partial(grant, world, "gone", TTL="2h"),
        "new service": partial(grant, world, "new", TTL="2h"),
        "issuer": partial(put, world, "/v1/connect/ca/jwt-issuer", {"TTL": "2m"}),
        "policy": partial(put, world, f"/v1/acl/policy/{acl.policy_named('gone').id}", {"Name": "gone", "Rules": "#"}),
        "new policy": partial(put, world, "/v1/acl/policy", {"Name": "new"}),
        "method": partial(put, world, "/v1/acl/auth-method/gone", {"Description": "hand", "Config": jwts.config()}),
        "new method": partial(put, world, "/v1/acl/auth-method/new", {"Type": "jwt", "Config": jwts.config()}),
        "rule": partial(put, world, f"/v1/acl/binding-rule/{rule.id}", renamed),
    }[kind]()
    assert answer.status == 200, answer.text


@pytest.mark.quick(cases=4)
@pytest.mark.parametrize(
    ("kind", "content"),
    [
        ("service", {"service": {**BEFORE["service"], "gone": {"ttl": "3h"}}}),
        ("service", {"service": {**BEFORE["service"], "gone": {}}}),
        ("new service", {"service": {**BEFORE["service"], "new": {"ttl": "3h"}}}),
        ("ca", {"ca": AFTER["ca"]}),
        ("issuer", {"jwt_issuer": {"ttl": "3m"}}),
        ("policy", {"policy": {**BEFORE["policy"], "gone": {"rules": MANAGER}}}),
        ("policy", {"policy": {"p": BEFORE["policy"]["p"]}}),
        ("new policy", {"policy": {**BEFORE["policy"], "new": {"rules": MANAGER}}}),
        ("method", {"auth_method": {**BEFORE["auth_method"], "gone": {**method("old"), "description": "file"}}}),
        ("method", {"auth_method": {"m1": method("web")}}),
        ("method", {"auth_method": {**BEFORE["auth_method"], "gone": method("old", "admin")}}),
        ("new method", {"auth_method": {**BEFORE["auth_method"], "new": {**method(), "description": "file"}}}),
        ("rule", {"auth_method": {**BEFORE["auth_method"], "m1": method()}}),
        (
            "rule",
            {
                "auth_method": {
                    **BEFORE["auth_method"],
                    "m1": {**method(), "binding_rule": {"bind_name": "web", "description": "file"}},
                }
            },
        ),
    ],
)
async def test_an_object_that_was_changed_since_the_plan_is_not_overwritten(any_site, kind, content):
    """With an older leader, the hand comes during an earlier write: a second read cannot see a later one."""
    world = any_site.world
    await any_site.apply(BEFORE)
    states = []

    async def interfere():
        await by_hand(world, kind)
        states.append(world.log.state)

    is_first = world.log.state.level >= 5 or kind == "ca"
    any_site.before_write[1] = interfere
    ended = await any_site.apply(content if is_first else {"ca": {"auto_rotate": True}, **content}, "-prune", code=1)

    assert "Stopped at" in ended.err
    (after_hand,) = states
    state = world.log.state
    assert (state.acl, state.grants, state.jwt) == (after_hand.acl, after_hand.grants, after_hand.jwt)
    assert state.configuration.stored.effective.leaf_ttl == after_hand.configuration.stored.effective.leaf_ttl


async def test_a_rule_that_is_added_during_the_run_is_no_success(site):
    await site.apply(BEFORE)
    rule = {"AuthMethod": "m1", "BindType": "service", "BindName": "thief"}
    site.before_write[1] = partial(put, site.world, "/v1/acl/binding-rule", rule)

    ended = await site.apply({"auth_method": {"m1": method("db")}}, code=1)

    assert 'somebody else has changed auth_method "m1" meanwhile' in ended.err
    assert "Applied" not in ended.out


async def pipeline(site, **policies):
    """Return the secret of a token with these policies."""
    await site.apply({"policy": {name: {"rules": rules} for name, rules in policies.items()}})
    return (await made_token(site.world, Policies=[{"Name": name} for name in policies]))["SecretID"]


@pytest.mark.parametrize(
    ("policy", "lost"),
    [
        ({"ci": {"rules": 'operator = "write"'}}, 'policy.ci: takes acl = "write" away from your own token'),
        ({"ci": {"rules": 'acl = "write"\noperator = "read"'}}, 'takes operator = "write" away'),
        ({"ci": {"rules": MANAGER, "datacenters": ["dc2"]}}, 'takes acl = "write" and operator = "write" away'),
        ({}, 'policy "ci": -prune would take acl = "write" and operator = "write" away'),
    ],
)
async def test_a_file_that_locks_its_caller_out_is_refused_whole(site, policy, lost):
    token = await pipeline(site, ci=MANAGER)
    content = {"service": {"db": {"ttl": "1h"}}, "policy": policy}

    assert lost in await site.refused(content, "-prune", token=token)
    await site.apply(content, "-prune", token=MASTER)


async def test_the_callers_permission_can_move_to_another_of_its_policies(site):
    token = await pipeline(site, first=MANAGER, second="")

    await site.apply(
        {"policy": {"first": {"rules": ""}, "second": {"rules": MANAGER, "datacenters": "dc1"}}}, token=token
    )

    both = await pipeline(site, third=MANAGER, fourth=MANAGER)
    assert "takes acl" in await site.refused({"policy": {"third": {"rules": ""}, "fourth": {"rules": ""}}}, token=both)


async def test_the_default_policy_decides_what_a_token_without_a_rule_has(site):
    token = await pipeline(site, ci='acl = "write"')
    content = {"policy": {"ci": {"rules": 'acl = "write"\noperator = "read"'}}}
    assert "gains access to operator: none -> read" in (await site.apply(content, "-dry-run", token=token, code=2)).out

    await put(site.world, "/v1/acl/mode", {"Enabled": True, "DefaultPolicy": "allow"})

    assert 'takes operator = "write" away' in await site.refused(content, token=token)


async def test_prune_refuses_a_directory_with_a_broken_link(site):
    site.file("policy {}", "mesh/a.hcl")
    (site.directory / "mesh/.#a.hcl").symlink_to("lock of an editor")
    await site.run("apply", str(site.directory / "mesh"), "-prune")
    (site.directory / "mesh/b.hcl").symlink_to("missing.hcl")

    assert "b.hcl: cannot be read" in (await site.run("apply", str(site.directory / "mesh"), "-prune", code=1)).err


async def test_a_caller_without_a_token_is_not_locked_out_either(site):
    await site.apply({"policy": {"open": {"rules": MANAGER}}})
    await put(site.world, "/v1/acl/token/00000000-0000-0000-0000-000000000002", {"Policies": [{"Name": "open"}]})

    assert "your own token" in await site.refused("policy {}", "-prune", token="")
    assert "every caller without a token loses access to acl" in (await site.apply("policy {}", "-prune")).out


async def test_prune_keeps_the_auth_method_of_the_callers_login(site):
    await site.apply({"auth_method": {"m1": method("ci")}, "policy": {"ci": {"rules": MANAGER}}})
    token = await token_of(site.world)
    await site.run("tokens", "update", token["AccessorID"], "-policy-name=ci")

    assert "would delete your own token" in await site.refused("auth_method {}", "-prune", token=token["SecretID"])
    assert "each earlier login with m1 loses its token (1 token)" in (await site.apply("auth_method {}", "-prune")).out


@pytest.mark.parametrize("content", ["", "# policy {}\n", {}, {"policy": None}])
@pytest.mark.parametrize("flags", [[], ["-prune"], ["-dry-run"]])
async def test_an_empty_file_is_refused(site, content, flags):
    assert "declares nothing" in await site.refused(content, *flags)


async def test_an_empty_directory_is_refused(site):
    assert "nothing is declared" in (await site.run("apply", str(site.directory), "-dry-run", code=1)).err


async def test_an_empty_file_beside_others_is_a_warning(site):
    site.file("", "mesh/emptied.hcl")
    site.file("ca {}", "mesh/ca.hcl")

    assert "emptied.hcl: declares nothing" in (await site.run("apply", str(site.directory / "mesh"))).out


async def test_the_file_of_a_server_has_one_fault(site):
    _, fault = (await site.refused('node_name = "ca1"\ndata_dir = "data"\nports { https = 8501 }')).splitlines()

    assert "mesh.hcl:2: data_dir: is a setting of a server" in fault


async def test_the_plan_says_that_tokens_lose_a_deleted_policy_for_good(site):
    await site.apply({"policy": {"used": {"rules": ""}, "unused": {"rules": ""}}})
    await site.run("tokens", "create", "-policy-name=used")

    printed = (await site.apply("policy {}", "-prune", "-dry-run", code=2)).out

    assert "creates them again: used\n" in printed


async def test_a_closed_output_stops_the_run_with_a_message(site):
    command = [sys.executable, "-m", "caserver", "apply", site.file('service "db" { ttl = "1h" }')]
    environ = {"CASERVER_HTTP_ADDR": site.address, "CASERVER_HTTP_TOKEN": MASTER}
    reader, writer = os.pipe()
    os.close(reader)

    process = await asyncio.create_subprocess_exec(*command, env=environ, stdout=writer, stderr=subprocess.PIPE)
    os.close(writer)
    _, said = await process.communicate()

    assert (process.returncode, site.writes) == (1, 0)
    assert said == b"Stopped, because the output cannot be written. 0 of 1 changes are complete.\n"


@pytest.mark.parametrize(("name", "text"), [("emptied.hcl", ""), ("upper.HCL", 'policy "gone" { rules = "" }')])
async def test_prune_refuses_a_directory_that_may_have_lost_objects(site, name, text):
    await site.apply(BEFORE)
    site.file(text, f"mesh/{name}")
    site.file({"policy": {"p": BEFORE["policy"]["p"]}}, "mesh/policies.json")

    assert name in (await site.run("apply", str(site.directory / "mesh"), "-prune", code=1)).err
    assert site.writes == 0
