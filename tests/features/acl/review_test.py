"""``operator review`` and ``acl token replace -delete-others``, with a real leader."""

import asyncio
import json

import pytest
from cryptography.hazmat.primitives.asymmetric import ec

from caserver.cli import main
from caserver.server.state.stored.acl import ANONYMOUS_ID
from tests.testkit.api.acl_world import MASTER, get, made_token, put
from tests.testkit.api.hosts import KEY, OTHER_KEY
from tests.testkit.api.revoking import joined, read
from tests.testkit.cli import at_leader, with_partners
from tests.testkit.cli.at_leader import address

net, world, run = with_partners.net, with_partners.world, at_leader.run

GLOBAL = [{"Name": "global-management"}]


async def test_the_review_is_short_and_begins_with_every_kind_of_management_token(net, world, run):
    eu = await net.cluster("eu")
    read(await net.hosts["us.test"].add(eu))
    keys = KEY, OTHER_KEY, ec.generate_private_key(ec.SECP256R1())
    (_, plain), (_, raised), _ = [await joined(world, f"web-{number}", key) for number, key in enumerate(keys)]
    read(await put(world, f"/v1/acl/token/{raised['AccessorID']}", {"Local": True, "Policies": GLOBAL}))
    read(await put(world, f"/v1/acl/token/{ANONYMOUS_ID}", {"Policies": GLOBAL}))
    hidden = await made_token(world, '# read only\noperator = "write"', Description="token of a host\n" * 50)
    harmless = await made_token(world, '# acl = "write"\noperator = "read"', Description="Initial Management Token")

    text = await run("operator review")

    first, others = text.split("\nServers: ")
    assert first.startswith("Management tokens: 4")
    assert all(each in first for each in (raised["AccessorID"], hidden["AccessorID"], ANONYMOUS_ID, "YOURS"))
    assert (len(first.splitlines()), harmless["AccessorID"] in others, plain["AccessorID"] in text) == (5, True, False)
    assert all(each in others for each in ("https://eu.test:8501", eu.world.node.https_ca.fingerprints[0][:32]))
    assert len(text.splitlines()) <= 40


async def test_only_the_new_management_token_survives(world, run, tmp_path):
    (file := tmp_path / "token").write_text(MASTER)
    _, of_host = await joined(world, "web-1")
    read(await put(world, f"/v1/acl/token/{of_host['AccessorID']}", {"Local": True, "Policies": GLOBAL}))
    managers = [await made_token(world, rules) for rules in ('acl = "write"', 'operator = "write"')]
    reader = await made_token(world, 'operator = "read"')
    read(await put(world, f"/v1/acl/token/{ANONYMOUS_ID}", {"Policies": [*GLOBAL, *reader["Policies"]]}))

    assert managers[0]["AccessorID"] in await run(f"acl token replace -token-file={file}")
    printed = await run(f"acl token replace -token-file={file} -delete-others")

    assert all(each in printed for each in (f"policy {managers[1]['Policies'][0]['Name']}", "needs a new token"))
    for secret in (MASTER, *(each["SecretID"] for each in (of_host, *managers))):
        assert "ACL not found" in (await get(world, "/v1/acl/token/self", secret)).text
    assert [(await get(world, "/v1/acl/tokens", each)).status for each in (file.read_text().strip(), "")] == [200, 403]
    assert [(await get(world, "/v1/connect/ca/status", each)).status for each in (reader["SecretID"], "")] == [200, 200]


@pytest.mark.parametrize(
    ("since", "says"), [("", "such as 36h"), ("yesterday", "such as 36h"), ("2999-01-01", "future")]
)
async def test_a_wrong_time_is_refused(run, since, says):
    assert says in await run(f"operator review -since={since}", 1)


async def test_the_review_warns_only_once_of_an_ignored_token(world, tmp_path, capsys):
    (file := tmp_path / "token").write_text(MASTER)
    words = ["review", f"-http-addr={address(world)}", f"-token-file={file}", "-token=other"]

    assert await asyncio.to_thread(main, words, {}) == 0

    assert capsys.readouterr().err.count("-token is ignored") == 1


def _timeless(checks):
    """The clock of the server stands still, so its distance from this machine's clock grows between two commands."""
    return [each | {"Result": ""} if each["Name"] == "clock" else each for each in checks]


@pytest.mark.parametrize(("review", "doctor"), [("review", "doctor"), ("operator review", "connect ca doctor")])
async def test_the_review_has_the_problems_of_doctor_in_the_same_spelling(world, run, review, doctor):
    await run("rotate -force-without-cross-signing")

    checks = json.loads(await run(f"{doctor} -format=json", None))["Checks"]
    problems = json.loads(await run(f"{review} -format=json"))["Problems"]

    assert _timeless(problems) == _timeless(each for each in checks if each["Remedy"])
