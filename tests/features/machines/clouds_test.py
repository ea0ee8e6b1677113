"""The shipped auth methods and the rules of the guide, and the released settings for Azure.

The JWTs are made here, and the URL of the cloud's keys is replaced by the test's key, so no cloud is asked.
"""

import json
import random
import re

import pytest
import pytest_asyncio
from structlog.testing import capture_logs

from caserver.common.programs import read_command
from caserver.server.acl.selector import Values, parse_selector, requires_own_value
from tests.testkit.api.acl_world import guarded, put
from tests.testkit.api.hosts import hosts
from tests.testkit.api.logging_in import METHOD
from tests.testkit.api.machines import attempt, delete, join, log_in, put_method, put_rule
from tests.testkit.api.revoking import read
from tests.testkit.builders.cloud_jwts import AWS, AZURE, AZURE_GROUP, GOOGLE, aws, azure, config_of, google
from tests.testkit.manual import page
from tests.testkit.seeds import seeded

GUIDE = "guides/machines.md"
VM = f"{AZURE_GROUP}/providers/Microsoft.Compute/virtualMachines"
PROJECT = "/google/compute_engine/project_id"


@pytest_asyncio.fixture
async def world():
    async with guarded() as found:
        yield found


def selector_of(cloud):
    if cloud == "azure":
        return f'value.resource matches "(?i)^{AZURE_GROUP}/"'
    return dict(zip(("aws", "google"), re.findall(r"-selector='(.+?)'", page(GUIDE)), strict=True))[cloud]


async def create(world, cloud, **changes):
    return await put(world, METHOD, {"Name": "cloud", "Type": "jwt", "Config": config_of(cloud) | changes})


async def admit(world, cloud, **changes):
    read(await create(world, cloud, **changes))
    read(await put_rule(world, selector=selector_of(cloud), service="shop"))


STRANGERS = {
    "aws": [
        aws(role="pay"),
        aws(role="shop-2"),
        aws(account="999999999999"),
        aws() | {"iss": AWS.replace("ISSUER_ID", "other")},
        aws(instance=None),
    ],
    "google": [
        google(project="other"),
        google(account="pay"),
        google() | {"google": None},
        google() | {"aud": "other"},
    ],
    "azure": [
        azure(f"{VM}/vm1".replace("/shop/", "/shop-2/")),
        azure(f"{VM}/vm1".replace("SUBSCRIPTION_ID", "other")),
        azure(f"{VM}/vm1") | {"iss": AZURE.replace("TENANT_ID", "other")},
        azure(f"{AZURE_GROUP}/providers/Microsoft.Compute/virtualMachineScaleSets/shops"),
        azure(f"{AZURE_GROUP}/providers/Microsoft.ManagedIdentity/userAssignedIdentities/shop"),
    ],
}
MACHINES = {
    "aws": {"cloud-i-1": aws("i-1"), "cloud-i-2": aws("i-2")},
    "google": {"cloud-1": google("1"), "cloud-2": google("2")},
    "azure": {
        "cloud-vm1": azure(f"{VM}/vm1"),
        "cloud-vm2": azure(f"{VM}/VM2".replace("resourcegroups", "resourceGroups")),
    },
}


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize("cloud", MACHINES)
async def test_the_example_admits_each_own_machine_and_no_stranger(world, cloud):
    await admit(world, cloud)

    refused = [(await attempt(world, each, send)).status for each in STRANGERS[cloud] for send in (log_in, join)]
    for claims in MACHINES[cloud].values():
        read(await attempt(world, claims))

    assert set(refused) == {403}
    assert {each["Name"]: each["Services"] for each in await hosts(world)} == {
        each: ["shop"] for each in MACHINES[cloud]
    }


@pytest.mark.parametrize(
    ("cloud", "wrong", "right"),
    [
        ("aws", "i-1", "arn:aws:ec2:eu-west-1:123456789012:instance/i-1"),
        ("google", "shop-1", "1"),
        ("azure", "vm1", f"{VM}/VM1"),
    ],
)
async def test_a_bar_by_name_needs_the_value_as_the_cloud_writes_it(world, cloud, wrong, right):
    await admit(world, cloud)

    answers = [await put(world, "/v1/acl/bar", {"AuthMethod": "cloud", "Value": each}) for each in (wrong, right)]

    assert [each.status for each in answers] == [400, 200]
    assert [(await attempt(world, each)).status for each in MACHINES[cloud].values()] == [403, 200]


async def test_a_jwt_without_the_machine_learns_the_remedy_of_its_cloud(world):
    await admit(world, "google")

    assert "with format=full" in (await attempt(world, google() | {"google": None})).text


async def test_an_azure_machine_without_its_claim_is_sent_to_a_join_string(world):
    await admit(world, "azure")

    assert "use a join string" in (await attempt(world, azure(None))).text


async def test_a_user_assigned_identity_of_azure_names_its_machine_in_another_claim(world):
    await admit(world, "azure", **json.loads(json.dumps(config_of("azure")).replace("xms_mirid", "xms_az_rid")))
    shared = f"{AZURE_GROUP}/providers/Microsoft.ManagedIdentity/userAssignedIdentities/shop"

    answers = [await attempt(world, azure(shared) | {"xms_az_rid": f"{VM}/{each}"}) for each in ("vm1", "vm2", "vm1")]

    assert [each.status for each in answers] == [200, 200, 403]


async def test_another_case_of_its_id_does_not_let_a_barred_azure_machine_in(world):
    await admit(world, "azure")
    read(await attempt(world, azure(f"{VM}/vm1")))
    read(await delete(world, f"host/{(await hosts(world))[0]['ID']}"))

    assert "has barred" in (await attempt(world, azure(f"{VM}/VM1"), log_in)).text


@pytest.mark.quick(cases=5)
@pytest.mark.parametrize(
    ("cloud", "claim"),
    [
        *(("aws", each) for each in ("sub", "/sub", "/https:~1~1sts.amazonaws.com~1/aws_account")),
        ("aws", "/https:~1~1sts.amazonaws.com~1/request_tags/machine"),
        *(("google", each) for each in ("sub", "email", "/google/compute_engine/instance_name", PROJECT)),
        *(("azure", each) for each in ("oid", "sub", "appid", "tid")),
    ],
)
async def test_a_claim_that_machines_of_a_cloud_share_is_refused_with_the_right_one(world, cloud, claim):
    answer = await create(world, cloud, MachineClaim=claim)

    assert answer.status == 400
    assert f'MachineClaim "{claim}" does not name one machine' in answer.text
    assert f"use {'a join string' if cloud == 'azure' else config_of(cloud)['MachineClaim']}" in answer.text


@pytest.mark.parametrize(
    ("changes", "text"),
    [
        ({"MachineClaim": "/aud"}, "same value on many machines"),
        ({"MachineClaim": "/kubernetes.io/serviceaccount/name"}, "same value on many machines"),
        ({"MachineClaim": "jti"}, "changes with each JWT"),
        ({"MachineClaim": "sub "}, "is not valid"),
        ({"MachineClaim": "x" * 257}, "is not valid"),
        ({"BoundIssuer": None}, "needs BoundIssuer"),
    ],
)
async def test_a_claim_that_cannot_name_a_machine_is_refused_for_any_issuer(world, changes, text):
    answer = await put_method(world, **changes)

    assert (answer.status, text in answer.text) == (400, True)


@pytest.mark.parametrize("member", ["ClaimMappings", "ListClaimMappings"])
async def test_tags_that_the_caller_chooses_cannot_decide_its_services(world, member):
    answer = await create(world, "aws", **{member: {"/https:~1~1sts.amazonaws.com~1/request_tags/service": "service"}})

    assert (answer.status, "the machine itself chooses" in answer.text) == (400, True)


MAPPINGS = {PROJECT: "project", "email": "account", "/google/compute_engine/instance_name": "name"}
OPEN = (
    "",
    'value.name == "shop-1"',
    'value.project != "other"',
    'value.project contains "shop"',
    'value.account matches "@shop"',
    '"project" in value',
    'value.project == "shop" or value.name == "shop-1"',
    'not value.project == "other"',
    'not (value.project != "shop" and value.name != "x")',
)
CLOSED = (
    'value.project == "shop"',
    'value.name matches "^shop-" and value["account"] == "shop@shop.iam.gserviceaccount.com"',
    'value.project == "shop" or value.project == "pay"',
    'not (value.project != "shop" or value.name == "x")',
)


@pytest.mark.parametrize("issuer", [GOOGLE, "accounts.google.com"])
async def test_a_rule_that_admits_every_customer_of_google_is_refused(world, issuer):
    read(await create(world, "google", ClaimMappings=MAPPINGS, BoundIssuer=issuer))

    answers = {each: await put_rule(world, selector=each, service="${value.project}") for each in (*OPEN, *CLOSED)}

    assert {each: answer.status for each, answer in answers.items()} == dict.fromkeys(OPEN, 400) | dict.fromkeys(
        CLOSED, 200
    )
    assert "admits every customer of Google Cloud" in answers[""].text
    assert answers[""].text.endswith("value.account, value.project")


async def test_no_change_of_the_method_opens_its_rule_to_every_customer(world):
    await admit(world, "google")

    answer = await create(world, "google", ClaimMappings={"/google/compute_engine/zone": "project", "aud": "account"})

    assert (answer.status, f"add {PROJECT} to ClaimMappings" in answer.text) == (400, True)


async def test_an_open_rule_of_earlier_releases_is_only_a_warning_until_machines_join(world):
    read(await create(world, "google", MachineClaim=""))

    with capture_logs() as logs:
        read(await put_rule(world, service="shop"))

    assert "a binding rule admits strangers" in [each["event"] for each in logs]
    assert (await create(world, "google")).status == 400


def test_a_selector_that_passes_matches_no_stranger():
    chance = random.Random(seeded(1))
    tests = (
        'value.p == "a"',
        'value.p != "a"',
        'value.n == "a"',
        'value.p contains "a"',
        '"n" in value',
        'value.p matches "a"',
    )
    strangers = [Values({"p": p} | n, {}) for p in ("ab", "b") for n in ({}, {"n": "a"}, {"n": "b"})]

    def is_own(name, outline):
        return name == "value.p" and "*" not in outline

    def selector(depth):
        if not depth or chance.random() < 0.2:
            return chance.choice(tests)
        return (
            f"{chance.choice(('', 'not '))}({selector(depth - 1)} {chance.choice(('and', 'or'))} {selector(depth - 1)})"
        )

    passed = [text for text in (selector(3) for _ in range(400)) if requires_own_value(text, is_own)]

    assert len(passed) > 20
    assert [each for each in passed if any(map(parse_selector(each).matches, strangers))] == []


def test_the_commands_of_the_guide_need_no_shell(tmp_path, monkeypatch):
    """They are only read. Running them would ask a cloud."""
    (tmp_path / "aws").touch(0o755)
    (tmp_path / "curl").touch(0o755)
    monkeypatch.setenv("PATH", str(tmp_path))

    commands = [read_command(each, pytest.fail) for each in re.findall(r"-jwt-command='(.+?)'", page(GUIDE))]

    assert [command[-1].rpartition("=")[2] for command in commands] == ["ES384", "full"]
