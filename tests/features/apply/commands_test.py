"""What ``apply`` prints and changes, and what ``export`` prints."""

import json

import pytest
import pytest_asyncio

from caserver.common.environment import InlineWorkers
from caserver.server.internode.releases import Release
from caserver.server.providers.builtin.factory import BuiltinFactory
from tests.testkit.api.acl_world import get, guarded, made_token, put
from tests.testkit.api.granting import cached, grant, host, names, update
from tests.testkit.api.logging_in import token_of
from tests.testkit.api.world import START, running
from tests.testkit.builders import jwts
from tests.testkit.cli import applying
from tests.testkit.cli.applying import method, site_of
from tests.testkit.doubles.external import FakeVault
from tests.testkit.doubles.fakes import ManualClock, SeededEntropy
from tests.testkit.rigs.external_provider import vault
from tests.testkit.rigs.nodes import operator_root

site = applying.site
any_site = applying.any_site

MESH = {
    "ca": {"leaf_cert_ttl": "1d"},
    "service": {"db": {"dns_names": ["DB.example.org."], "ip_addresses": "192.0.2.1", "ttl": "900s"}},
    "jwt_issuer": {"url": "https://id.example.org"},
    "policy": {"monitoring": {"rules": 'operator = "read"'}},
    "auth_method": {"m1": method("${value.service}")},
}


async def test_a_file_takes_effect_and_a_second_run_writes_nothing(any_site):
    world = any_site.world

    first = await any_site.apply(MESH)

    assert first.out.endswith(
        "Plan: 4 to create, 1 to update, 0 to delete.\nApplied: 4 created, 1 updated, 0 deleted.\n"
    )
    assert "db.example.org" in await names(world)
    assert (await token_of(world, service="web"))["ServiceIdentities"] == [{"ServiceName": "web"}]
    assert "https://id.example.org" in (await get(world, "/.well-known/openid-configuration")).text
    assert world.log.state.configuration.stored.effective.leaf_ttl == 86400
    before = world.log.state
    assert (await any_site.apply(MESH, "-prune")).out == "No changes: the cluster has all that is declared.\n"
    assert (any_site.writes, world.log.state) == (0, before)


async def test_a_dry_run_shows_an_edit_by_hand_and_apply_puts_it_back(site):
    await site.apply(MESH)
    token = await made_token(site.world, Policies=[{"Name": "monitoring"}], Description="Prometheus")
    await site.run("policies", "update", "monitoring", '-rules=acl = "write"')
    before = site.world.log.state

    shown = await site.apply(MESH, "-dry-run", code=2)

    who = f"token {token['AccessorID'][:8]} (Prometheus)"
    assert shown.out == (
        '~ policy "monitoring"\n'
        "      rules = <<-EOF\n"
        '    -   acl = "write"\n'
        '    +   operator = "read"\n'
        "      EOF\n\n"
        "Access:\n"
        f"  {who} loses access to acl: write -> none\n"
        f"  {who} gains access to operator: none -> read\n\n"
        "Plan: 0 to create, 1 to update, 0 to delete.\n"
        "This is a dry run: nothing was changed.\n"
    )
    assert site.world.log.state is before
    await site.apply(MESH)
    assert site.writes == 1
    assert (await get(site.world, "/v1/acl/tokens", token["SecretID"])).status == 403
    await site.apply(MESH, "-dry-run")


async def test_json_says_what_has_changed(site):
    content = {"service": {"db": {"ttl": "1h"}}}
    change = {"Kind": "service", "Name": "db", "Action": "create", "Before": None, "After": {"ttl": "1h"}}

    planned = json.loads((await site.apply(content, "-format=json", "-dry-run", code=2)).out)
    made = json.loads((await site.apply(content, "-format=json")).out)
    repeated = json.loads((await site.apply(content, "-format=json")).out)
    failed = json.loads((await site.apply("service 1", "-format=json", code=1)).out)

    assert (planned["Changed"], planned["DryRun"], planned["Changes"]) == (True, True, [{**change, "Done": False}])
    assert (made["Changed"], made["DryRun"], made["Changes"]) == (True, False, [{**change, "Done": True}])
    assert (repeated["Changed"], repeated["Changes"], repeated["Error"]) == (False, [], "")
    assert failed["Changed"] is False
    assert "mesh.hcl:1" in failed["Error"]


async def test_an_editor_that_changes_only_spaces_causes_no_difference(site):
    text = 'policy "p" {\nrules = <<EOF\nacl = "read"\noperator = "read"\nEOF\n}\n'
    await site.apply(text)

    await site.apply(text.replace("\n", " \r\n\t"), "-dry-run")


async def test_omitted_settings_stay_but_a_named_block_is_whole(site):
    await site.apply(MESH)

    await site.apply({"ca": {"auto_rotate": True}, "jwt_issuer": {"ttl": "1m"}, "service": {"db": {"ttl": "15m"}}})

    found = await site.exported()
    assert (found["ca"]["leaf_cert_ttl"], found["ca"]["auto_rotate"]) == ("24h", True)
    assert (found["jwt_issuer"]["url"], found["jwt_issuer"]["ttl"]) == ("https://id.example.org", "1m")
    assert found["service"] == {"db": {"ttl": "15m"}}


async def test_prune_deletes_only_the_declared_kinds_and_nothing_built_in(site):
    await site.apply(MESH)

    kept = await site.apply("policy {}", "-dry-run")
    await site.apply("policy {}", "-prune")

    assert 'The cluster also has policy "monitoring". Only -prune deletes them.' in kept.out
    assert [policy.name for policy in site.world.log.state.acl.policies.values()] == ["global-management"]
    found = await site.exported()
    assert (list(found["service"]), list(found["auth_method"]), "url" in found["jwt_issuer"]) == (["db"], ["m1"], True)


async def test_an_export_of_a_new_cluster_notices_every_kind_of_addition(site):
    text = (await site.run("export")).out
    await site.apply({**MESH, "ca": {"leaf_dns_names": "{service}.thief.example"}})

    found = json.loads((await site.apply(text, "-prune", "-format=json")).out)

    assert {change["Kind"] for change in found["Changes"]} == set(MESH)
    assert (await site.run("export")).out == text


async def test_applying_an_export_changes_nothing_in_an_untidy_cluster(any_site):
    world = any_site.world
    await grant(world, 'odd "${name}', DNSNames=["a.org"], TTL="48h")
    await grant(world, "second", DNSNames=["a.org"], Shared=True)
    await update(world, leaf_cert_ttl=3600 * 10**9, CSRMaxPerSecond="0.5")
    rules = '\r\n\t# \x1b[2J \u202e \U000e0001 \b\r\n\tservice "${x}" { policy = "read" }'
    await update(world, CSRMaxConcurrent=1, CSRMaxPerSecond=1e300)
    await put(world, "/v1/acl/policy", {"Name": "broken", "Rules": "# caf\ufffd\n", "Description": "\ufffd"})
    await put(world, "/v1/acl/policy", {"Name": "odd", "Rules": rules, "Description": "a\nEOF\n"})
    await any_site.run("policies", "update", "-id=00000000-0000-0000-0000-000000000001", "-name=root")
    keys = {"keys": [jwts.jwk("ec-256", "k1")]}
    config = jwts.config(JWTValidationPubKeys=None, JWKS=keys, ClockSkewLeeway=-1, ExpirationLeeway=90 * 10**9)
    await put(world, "/v1/acl/auth-method", {"Name": "M1", "Type": "jwt", "TokenLocality": "local", "Config": config})
    for _ in range(2):
        await any_site.run("binding-rules", "create", "-method=m1", "-bind-name=${value.service}", "-selector= ")

    for flag, name in (("-format=hcl", "mesh.hcl"), ("-format=json", "mesh.json")):
        text = (await any_site.run("export", flag)).out
        assert "No changes" in (await any_site.run("apply", any_site.file(text, name), "-prune")).out
        assert any_site.writes == 0


async def test_an_export_has_no_key_and_keeps_an_operators_root(site):
    world = site.world
    own = operator_root("ec-384", trust_domain=world.log.state.trust_domain)
    assert (await update(world, **own)).status == 200
    root = world.log.state.active_root.id
    text = (await site.run("export")).out

    await site.apply(text.replace('leaf_cert_ttl = "72h"', 'leaf_cert_ttl = "2h"'))

    assert not any(word in text for word in ("BEGIN", "redacted", "private_key ="))
    assert (site.writes, world.log.state.active_root.id) == (1, root)


async def test_the_consent_to_an_earlier_rotation_is_no_difference(site):
    await site.run("rotate", "-force-without-cross-signing")

    await site.apply('ca { leaf_cert_ttl = "4320m" }', "-dry-run")


async def test_the_query_of_a_key_url_is_never_printed_and_stays(site):
    def with_url(url, **members):
        return {"auth_method": {"m1": {**method("web", JWTValidationPubKeys=None, JWKSURL=url), **members}}}

    created = await site.apply(with_url("http://127.0.0.1:1/keys?key=hunter2"))
    text = (await site.run("export")).out
    await site.apply(with_url("http://127.0.0.1:1/keys?<redacted>", description="new"))
    kept = site.world.log.state.acl.auth_method("m1").config.jwks_url
    replaced = await site.apply(with_url("http://127.0.0.1:1/keys?key=hunter3", description="new"))

    assert "hunter" not in created.out + created.err + text + replaced.out + str(site.logs)
    assert "the leader cannot fetch the keys of JWKSURL" in created.err
    assert kept.endswith("hunter2")
    assert "the query of jwks_url of m1 changes" in replaced.out
    assert "the cluster has another URL" in await site.refused(with_url("http://127.0.0.1:2/keys?<redacted>"))


async def test_a_cluster_without_acls_exports_the_other_kinds(tmp_path, capsys):
    async with running() as world, site_of(world, tmp_path, capsys) as site:
        assert list(await site.exported()) == ["ca", "service", "jwt_issuer"]
        assert "ACL" in await site.refused(MESH)


async def test_the_plan_has_the_warnings_of_the_single_commands(site):
    await site.apply(MESH)
    await cached(site.world)
    github = method("ci", BoundIssuer="https://token.actions.githubusercontent.com")
    content = {
        "service": {"db": {"dns_names": ["other.example.org"]}, "bd": {"ttl": "1h"}},
        "jwt_issuer": {"url": "https://new.example.org"},
        "auth_method": {"github": github, "m1": method("${value.service}-${value.subject}", BoundIssuer=None)},
    }

    shown = (await site.apply(content, "-dry-run", code=2)).out

    for text in (
        "clients that connect to 192.0.2.1, db.example.org refuse the new leaves",
        "These services have no leaf yet: bd.\n",
        "verifiers that expect the issuer https://id.example.org refuse new tokens",
        "of the auth method github is open to other customers of GitHub",
        "auth method m1: without BoundIssuer",
        "different JWTs can get the same service",
        "every login with github gains the service ci",
        "every login with m1 loses the service ${value.service}\n",
        "tokens of earlier logins with m1 keep their services for up to 1h",
        "A login in that moment fails",
    ):
        assert text in shown


async def test_access_counts_all_policies_of_a_token(site):
    def policies(first, **more):
        return {"policy": {"first": {"rules": first, **more}, "second": {"rules": 'operator = "read"'}}}

    web = 'service_prefix "web" { policy = "write" }\n'
    await site.apply(policies(f'operator = "read"\n{web}service "web-admin" {{ policy = "deny" }}'))
    await made_token(site.world, Policies=[{"Name": "first"}, {"Name": "second"}])

    async def access(content):
        found = json.loads((await site.apply(content, "-dry-run", "-format=json", code=2)).out)
        return [f"{line['Change']} {line['What']}" for line in found["Access"]]

    assert await access(policies(web)) == ["gains access to service(web-admin): none -> write"]
    assert await access(policies(web, datacenters="dc2")) == ["loses access to service(web*): write -> none"]


@pytest.mark.parametrize(
    ("content", "text"),
    [
        (
            'policy "p" { rules = "" }\nca { private_key_bits = 384 }',
            "mesh.hcl:2: ca: needs a new root, because the key",
        ),
        ('ca {\nprovider = "vault"\n}', "mesh.hcl:2: ca.provider: the cluster has the provider consul"),
        ('ca { intermediate_cert_ttl = "4h" }', "3 * LeafCertTTL"),
        ('ca { trust_domain = "other.example" }', "only a new CA can choose one"),
        ('policy "global-management" { rules = "" }', "built-in policy"),
        ('service "web" {\nttl = "73h"\n}', "mesh.hcl:2: service.web.ttl: 73h is longer than leaf_cert_ttl, 72h"),
        ('ca { leaf_cert_ttl = "1h" }\nservice "web" { ttl = "2h" }', "2h is longer than leaf_cert_ttl, 1h"),
        ('ca { leaf_dns_names = "{service}.org" }\nservice "web" { dns_names = "a.org" }', "belongs to the service a"),
        ('service "web" { dns_names = "host.example" }', "mesh.hcl:1: service.web: host.example belongs to db on the"),
        ('service "web" { key_type = "mldsa-65" }', "need an ML-DSA root"),
        ('service "web*" { ttl = "1h" }', "no pattern"),
    ],
)
async def test_a_file_that_the_cluster_would_refuse_changes_nothing(site, content, text):
    await host(site.world, "db", DNSNames=["host.example"])

    assert text in await site.refused(f'{content}\njwt_issuer {{}}\nservice "first" {{ ttl = "1h" }}')


async def test_a_moving_name_that_has_a_third_owner_changes_nothing(any_site):
    await grant(any_site.world, "a", DNSNames=["x.org"])
    await grant(any_site.world, "third", DNSNames=["x.org"], Shared=True)
    content = {"ca": {"leaf_cert_ttl": "5h"}, "service": {"a": {}, "b": {"dns_names": "x.org"}}}

    assert "x.org belongs to the service a, the service third" in await any_site.refused(content)
    assert "shared" not in (await any_site.apply(content, "-prune")).out


async def test_a_name_that_valid_leaves_of_a_former_owner_have_needs_consent(any_site):
    await grant(any_site.world, "db", DNSNames=["x.org"])
    await names(any_site.world, "db")
    assert "no leaf yet" not in (await any_site.apply('service "db" { ttl = "1h" }')).out

    assert "leaves of the service db may have x.org until" in await any_site.refused(
        'service "b" { dns_names = "x.org" }'
    )


async def test_an_automatic_rotation_that_would_be_due_at_once_is_refused(any_site):
    await any_site.world.clock.advance(2 * 3600)
    await any_site.apply('ca { leaf_cert_ttl = "1h"\nauto_rotate = false }')

    assert "needs a new root" in await any_site.refused('ca { auto_rotate = true\nrotation_period = "1h" }')
    assert "+ auto_rotate = true" in (await any_site.apply("ca { auto_rotate = true }")).out


async def test_only_a_machine_claim_needs_level_4(tmp_path, capsys):
    third = {**applying.FORMER_LEADER, "releases": {"n1": Release("0.3.0", 3)}}
    async with guarded(**third) as world, site_of(world, tmp_path, capsys) as site:
        assert "needs cluster level 4" in await site.refused({**MESH, "auth_method": {"m": method(MachineClaim="sub")}})
        await site.apply(MESH)


@pytest_asyncio.fixture
async def vault_site(tmp_path, capsys):
    clock = ManualClock(START)
    providers = {
        "consul": BuiltinFactory(clock, SeededEntropy(5), InlineWorkers()),
        "vault": FakeVault(clock).factory(),
    }
    async with guarded(clock=clock, providers=providers) as world, site_of(world, tmp_path, capsys) as found:
        assert (
            await put(world, "/v1/connect/ca/configuration", {"Provider": "vault", "Config": vault()})
        ).status == 200
        yield found


async def test_an_export_for_vault_has_no_token_and_notices_a_weakened_connection(vault_site):
    text = (await vault_site.run("export")).out
    await vault_site.apply(text, "-dry-run")
    await update(vault_site.world, TLSSkipVerify=True, TLSServerName="thief.example")

    shown = await vault_site.apply(text)

    assert vault()["Token"] not in text + shown.out
    assert "redacted" not in text
    assert "- tls_skip_verify = true" in shown.out
    assert (await vault_site.run("export")).out == text


async def test_a_login_at_vault_replaces_the_stored_token(vault_site):
    login = {"type": "approle", "params": {"role_id": "r", "secret_id": "hunter2"}}

    ended = await vault_site.apply({"ca": {"auth_method": login}}, "-dry-run", code=None)

    assert "beside Token" not in ended.err
    assert "hunter2" not in ended.out + ended.err


async def test_a_longer_lifetime_of_the_ca_and_of_a_service_come_in_one_run(site):
    await site.apply('service "web" { ttl = "100h" }\nca { leaf_cert_ttl = "100h" }')

    assert (await site.exported())["service"] == {"web": {"ttl": "100h"}}


async def test_names_move_between_services_unless_valid_leaves_have_them(any_site):
    def owners(first, second, **more):
        return {"service": {first: {"dns_names": ["a.org"], **more}, second: {"dns_names": ["b.org"], **more}}}

    await any_site.apply(owners("db", "web"))
    await any_site.apply(owners("web", "db"))
    assert "b.org" in await names(any_site.world, "db")

    assert "service.web: b.org belongs to the service db; take" in await any_site.refused(owners("db", "web"))
    await any_site.apply(owners("db", "web", shared=True))
    assert "b.org" in await names(any_site.world, "web")


@pytest.mark.slow
async def test_an_unchanged_file_needs_the_same_requests_for_any_number_of_services(site):
    requests = []
    for count in (1, 40):
        content = {**MESH, "service": {f"s{number}": {"dns_names": [f"s{number}.org"]} for number in range(count)}}
        await site.apply(content)
        await site.apply(content, "-prune")
        requests.append(site.requests)

    assert requests[0] == requests[1]


async def test_a_check_of_an_unchanged_file_needs_only_a_token_that_reads(site):
    content = 'ca { leaf_cert_ttl = "24h" }\nservice "db" { ttl = "1h" }\njwt_issuer {}'
    await site.apply(content)

    await site.apply(content, "-dry-run", token=(await made_token(site.world, 'operator = "read"'))["SecretID"])


async def test_binding_rules_create_names_the_twin(site):
    await site.apply({"auth_method": {"m1": method(("web", "value.subject == a"))}})
    (first,) = site.world.log.state.acl.binding_rules
    create = ("binding-rules", "create", "-method=m1", "-bind-name=web")

    other = await site.run(*create, "-selector=value.subject == b")
    twin = await site.run(*create, "-selector=value.subject == a", "-description=again")

    assert not other.err
    assert f"already has a rule with this service and selector: {first}." in twin.err
    again = {"AuthMethod": "m1", "BindType": "service", "BindName": "web", "Selector": "value.subject == a"}
    assert "Warnings" not in (await put(site.world, "/v1/acl/binding-rule", again)).text  # as in Consul
