"""The commands about partners and JWT-SVIDs, with real leaders."""

import json
import re
import ssl

import jwt
import pytest

from caserver.cli.calls.retries import patiently
from caserver.client import UnexpectedResponse
from caserver.pki.keys import pkcs8_pem
from tests.testkit.api.acl_world import get
from tests.testkit.api.partners import ROUND_TRIP
from tests.testkit.cli import at_leader, with_partners
from tests.testkit.doubles.scripted_tcp import serving

net = with_partners.net
world = with_partners.world

run = at_leader.run


async def test_a_partner_that_answers_with_another_secret_needs_its_new_string(net, run, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    us = net.hosts["us.test"]
    assert (await us.add(await net.cluster("eu"))).status == 200
    net.hosts["eu.test"] = rebuilt = await net.cluster("rebuilt", number=2)  # with the same trust domain
    await net.clock.advance(3 * ROUND_TRIP)

    found = await run("doctor", 1)

    assert "unknown cluster secret" in found
    assert "reach the endpoint" not in found
    (tmp_path / "partner.txt").write_text(await rebuilt.string())
    await run(re.search(r"in the file partner.txt; then run: caserver (.*partner.txt)", found)[1])
    await net.clock.advance(ROUND_TRIP)
    assert "PartnerBundleStale" not in await us.problems()


async def test_each_of_two_failing_partners_keeps_its_remedy(net, run):
    us = net.hosts["us.test"]
    for name in ("asia", "eu"):
        assert (await us.add(await net.cluster(name))).status == 200
    net.cut.add("asia.test")
    net.hosts["eu.test"] = await net.cluster("rebuilt", number=3)
    await net.clock.advance(3 * ROUND_TRIP)

    found = await run("doctor", 1)

    assert ("reach the endpoint" in found, "partner.txt" in found) == (True, True)


async def test_doctor_checks_the_leaf_of_a_partner_against_our_copy_of_its_roots(net, run, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    eu = await net.cluster("eu")

    async def export():
        (tmp_path / "partner.json").write_text((await get(eu.world, "/.well-known/spiffe-bundle")).text)

    await export()
    await run(f"partners add -service=web -trust-domain={eu.domain} -profile=file -bundle=partner.json")
    await eu.do("rotate?without-cross-signing=true")
    (tmp_path / "shop.pem").write_text((await eu.token("shop")).chain)

    found = await run("doctor -cert=shop.pem", 1)

    assert "leads to no root that we have" in found
    await export()
    await run(re.search(r"partner.json; then run `caserver (.*?)`", found)[1])
    assert "which these services get: web" in await run("doctor -cert=shop.pem", 1)  # the clock of the test differs


async def test_doctor_accepts_the_service_of_a_partner(net, run, tmp_path):
    us, eu = net.hosts["us.test"], await net.cluster("eu")
    assert (await us.add(eu)).status == 200
    shop = await eu.token("shop")
    (file := tmp_path / "shop.pem").write_text(shop.chain + pkcs8_pem(shop.key).reveal())
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(file)

    with serving(lambda connection, _: connection.recv(1), context) as url:
        found = await run(
            f"doctor -tls={url.removeprefix('https://')} -server-name=other.test", 1
        )  # the clock of the test differs

    assert ("leads to a root of the partner" in found, found.count("FAIL")) == (True, 1), found
    assert "clients that verify other.test reject the leaf" in found
    file.write_text((await (await net.cluster("asia")).token("shop")).chain)
    assert "is from another CA" in await run(f"doctor -cert={file}", 1)


async def test_a_partner_is_added_from_a_file_changed_watched_and_removed(net, run, tmp_path):
    us, eu = net.hosts["us.test"], await net.cluster("eu")
    (tmp_path / "eu.partner").write_text(f"{await eu.string()}\r\n", "utf-16")
    own = await run("connect ca partner string -server=us.test:8501")
    assert (await eu.add(String=own)).status == 200

    added = await run(f"connect ca partner add -service=web,api @{tmp_path}/eu.partner")
    assert ["yes", "api,", "web"] in [line.split()[-3:] for line in added.splitlines()]
    assert "api, web have no live leaf" in added
    await us.token("web")
    changed = await run(f"connect ca partner set -service=db spiffe://{eu.domain}")
    assert "may have called: web\n" in changed  # api has no leaf, and so no program
    assert f"federated/{eu.domain}.pem out of the configuration of web: " in changed
    await run(f"connect ca partner add -replace {await eu.string()}")
    assert us.partner.services == ("db",)

    net.cut.add("eu.test")
    await net.clock.advance(3 * ROUND_TRIP)
    assert "no answer in time" in await run("connect ca partner list")
    assert (await run("connect ca doctor", 1)).count(f"PartnerBundleStale: {eu.domain}") == 1
    assert eu.domain in await run("operator review")
    await run(f"connect ca partner remove {eu.domain}")
    assert await run("connect ca partner list") == "There is no partner.\n"


def test_a_withdrawal_waits_once_as_long_as_the_leader_asks():
    pauses = []

    def send():
        if not pauses:
            raise UnexpectedResponse(429, "partners", 70)
        return "answer"

    assert (patiently(send, pauses.append), pauses) == ("answer", [70])


async def test_an_exported_bundle_is_a_file_for_a_partner(net, run, tmp_path):
    us = net.hosts["us.test"]
    await run("connect ca jwt-issuer enable")
    (tmp_path / "bundle").write_text(await run("connect ca partner export"))

    await run(f"connect ca partner add -service=web -trust-domain=copy.example -profile=file -bundle={tmp_path}/bundle")

    assert (us.foreign_roots, len(us.partner.bundle.jwt_keys)) == (us.roots, 2)


async def test_settings_of_the_issuer_stay_without_their_flag(run):
    await run("connect ca jwt-issuer enable -url=https://id.example -algorithm=RS256")
    await run("connect ca jwt-issuer enable -ttl=1m")
    await run("connect ca jwt-issuer rotate")

    status = json.loads(await run("connect ca jwt-issuer status -format=json"))
    claims = jwt.decode(
        (await run("connect ca jwt -audience=a -audience=b web")).strip(), options={"verify_signature": False}
    )

    assert (status["Algorithm"], [each["Role"] for each in status["Keys"]]) == ("RS256", ["signs", "next", "retired"])
    assert (claims["iss"], claims["aud"], claims["exp"] - claims["iat"]) == ("https://id.example", ["a", "b"], 90)
    assert "no OIDC discovery" in await run("connect ca jwt-issuer enable -url=none")
    assert "JWT-SVIDs are off." in await run("connect ca jwt-issuer disable")


@pytest.mark.quick(cases=7)
@pytest.mark.parametrize(
    ("words", "text"),
    [
        ("partner add -service=web", "give the partner string"),
        ("partner add caserver-partner-1/x", "with -service"),
        ("partner add -service=web -trust-domain=a.example", "-profile with one of"),
        ("partner add -service=web -trust-domain=a.example -profile=file -bundle=/missing", "no such file"),
        ("partner add -service=web eu.partner", "write @FILE"),
        ("jwt -audience=db spiffe://a.example/web", "is not the SPIFFE ID of a service"),
        ("partner set -service= a.example", "-service=none"),
        ("partner set a.example", "with -service"),
        ("partner remove a.example", "there is none"),
        ("partner string -server=ca", "host and port"),
        ("jwt web", "-audience"),
        ("jwt -audience=db web", "jwt-issuer enable"),
        ("jwt-issuer enable -url=", "-url=none"),
        ("jwt-issuer enable -algorithm=HS256", "ES256 or RS256"),
    ],
)
async def test_a_mistake_changes_nothing(world, run, words, text):
    before = world.log.state

    assert text in await run(f"connect ca {words}", 1)
    assert world.log.state is before
