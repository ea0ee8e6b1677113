"""Two caservers as partners."""

import base64
import json
from ssl import PEM_cert_to_DER_cert
from urllib.parse import parse_qs, urlsplit

import msgspec
import pytest
import pytest_asyncio
from msgspec.structs import replace

from caserver.client.model.bundles import Bundles, learned
from caserver.pki.bundle_list import BundleList
from caserver.pki.ca_list import CAList
from caserver.pki.partner_string import parse_partner
from caserver.server.authority.clock_guard import STEADY
from caserver.server.authority.federation.offers import LOST_KEPT, SignedOffer
from caserver.server.authority.federation.refresh import BEHIND_FOR, FAILING_FOR
from caserver.server.internode.addresses import ServerAddress
from caserver.server.internode.releases import Release
from caserver.server.keys.keyring import Keyring
from caserver.server.raft.ports import KeyReport
from caserver.server.state.machine.federation_apply import partners_of
from tests.testkit.api.acl_world import MASTER, get, secret_of
from tests.testkit.api.partners import PARTNERS, ROUND_TRIP, company_root, internet, offer, secret
from tests.testkit.api.revoking import read
from tests.testkit.api.world import waiting

ROOTS = "/v1/connect/ca/roots"


@pytest_asyncio.fixture
async def net():
    async with internet() as found:
        yield found


async def withdraw_active(side):
    former = side.state.active_root
    await side.do("distrust")
    await side.do(f"withdraw?root={former.id}")
    return PEM_cert_to_DER_cert(former.pem)


async def test_one_string_on_each_side_federates_and_our_roots_stay_ours(net):
    us, eu = await net.pair()

    assert (us.foreign_roots, eu.foreign_roots) == (eu.roots, us.roots)
    assert (await us.listed()).items() >= {
        "TrustDomain": eu.domain,
        "TrustsUs": True,
        "Behind": [],
        "Error": "",
    }.items()
    for path in (f"{ROOTS}?pem=true", "/.well-known/spiffe-bundle"):
        assert eu.state.active_root.pem.splitlines()[2] not in (await get(us.world, path)).text.replace("\\n", "")
    assert await us.problems() == {}


async def test_only_named_services_with_permission_learn_of_a_partner(net):
    us, eu = await net.pair()
    web, db = [await secret_of(us.world, f'service "{name}" {{ policy = "write" }}') for name in ("web", "db")]

    async def names(token, **asked):
        answer = await us.bundles(token, **asked)
        return {each["TrustDomain"]: each["Services"] for each in answer["Partners"]}, answer["Refused"]

    assert await names(web, Services=["web", "db"]) == ({eu.domain: ["web"]}, ["db"])
    assert await names(db, Services=["web", "db"]) == ({}, ["web"])
    assert await names("unknown", Services=["web", "db"], Known=[eu.domain]) == ({eu.domain: ["web"]}, ["db", "web"])
    await us.do(f"partner/{eu.domain}", {"Services": ["db"]})
    assert await names(web, Services=["web"], Known=[eu.domain]) == ({eu.domain: []}, [])


async def test_a_change_at_the_partner_wakes_our_hosts_but_its_confirmations_do_not(net):
    us, eu = await net.pair()
    await us.do("rotate")
    before = await get(us.world, ROOTS)
    blocked = await waiting(us.world, f"{ROOTS}?index={before.headers['X-Consul-Index']}")
    await net.clock.advance(ROUND_TRIP)
    assert ((await us.listed())["Behind"], blocked.done()) == ([], False)

    await eu.do("rotate")
    await net.clock.advance(ROUND_TRIP)

    version = (await blocked).headers["X-Caserver-Bundles"]
    assert before.headers["X-Caserver-Bundles"] != version == (await us.bundles())["Version"]
    assert us.foreign_roots == eu.roots


async def test_a_quiet_partnership_writes_nothing_and_a_cluster_without_one_has_no_header(net):
    us, _ = await net.pair()
    alone, index = await net.cluster("alone"), us.state.index

    await net.clock.advance(50)

    assert us.state.index == index
    assert "X-Caserver-Bundles" not in (await get(alone.world, ROOTS)).headers


@pytest.mark.slow
async def test_a_withdrawn_root_goes_and_no_new_cluster_of_the_partner_brings_it_back(net):
    us, eu = await net.pair()
    backup, stolen = await eu.backup(), await withdraw_active(eu)
    await net.clock.advance(ROUND_TRIP)
    assert us.foreign_roots == eu.roots != {stolen}

    again = await net.cluster("eu", number=9)
    await again.restore(backup)
    await net.clock.advance(ROUND_TRIP)
    read(await us.add(again, Replace=True))

    assert again.roots == {stolen}
    assert stolen not in us.foreign_roots


@pytest.mark.slow
async def test_a_root_that_the_partner_loses_in_a_restore_stays_while_its_leaves_are_replaced(net):
    us, eu = await net.pair()
    backup = await eu.backup()
    await eu.do("rotate")
    await net.clock.advance(ROUND_TRIP)
    both = eu.roots

    await eu.restore(backup)
    await net.clock.advance(LOST_KEPT - ROUND_TRIP)
    assert us.foreign_roots == both != eu.roots
    await net.clock.advance(2 * ROUND_TRIP)
    assert us.foreign_roots == eu.roots


@pytest.mark.slow
async def test_no_root_of_our_backup_counts_as_lost_in_a_restore_of_the_partner(net):
    us, eu = await net.pair()
    theirs = await eu.backup()
    await eu.do("rotate")
    await net.clock.advance(ROUND_TRIP)
    ours, stolen = await us.backup(), await withdraw_active(eu)
    new_eu, new_us = await net.cluster("eu", number=8), await net.cluster("us", number=9)
    await new_eu.restore(theirs)

    await new_us.restore(ours)
    await net.clock.advance(ROUND_TRIP)

    assert stolen not in new_us.foreign_roots == new_eu.roots


async def test_a_cut_link_leaves_the_bundle_and_shows_on_both_sides_until_it_is_repaired(net):
    us, eu = await net.pair()
    held = us.foreign_roots
    net.cut.add("eu.test")
    await eu.do("rotate")
    await net.clock.advance(FAILING_FOR - 1)
    assert await us.problems() == {}

    await net.clock.advance(BEHIND_FOR)
    assert us.foreign_roots == held
    assert "eu.test:8501: no answer in time" in (await us.problems())["PartnerBundleStale"]
    assert await eu.problems() == {"PartnerBehind": f"{us.domain}: lacks the active root"}
    ready = (await get(us.world, "/v1/status/ready", "")).text
    assert ("PartnerBundleStale" in ready, eu.domain in ready) == (True, False)

    net.cut.clear()
    await net.clock.advance(2 * ROUND_TRIP)
    assert (us.foreign_roots, await us.problems(), await eu.problems()) == (eu.roots, {}, {})


async def test_a_restore_hides_no_failing_link_and_a_later_term_inherits_no_failure(net):
    us, _ = await net.pair()
    backup = await us.backup()
    net.cut.add("eu.test")
    await net.clock.advance(FAILING_FOR + 2 * ROUND_TRIP)

    await us.restore(backup)
    await net.clock.advance(1)
    assert "PartnerBundleStale" in await us.problems()

    us.world.log.step_down()
    await net.clock.advance(1)
    us.world.log.become_leader()
    await net.clock.advance(1)
    assert await us.problems() == {}


async def test_a_new_leader_goes_on_fetching_and_a_follower_does_not(net):
    us, eu = await net.pair()
    us.world.log.step_down()
    await eu.do("rotate")
    await net.clock.advance(ROUND_TRIP)
    assert us.foreign_roots != eu.roots

    us.world.log.become_leader()
    await net.clock.advance(1)
    assert us.foreign_roots == eu.roots


async def test_the_servers_of_a_partner_are_learned(net):
    us, eu = await net.cluster("us"), await net.cluster("eu", dev=False)
    read(await us.add(eu))
    eu.world.log.addresses["n3"] = ServerAddress("new.test", 8300)
    await net.clock.advance(ROUND_TRIP)
    net.hosts["new.test"] = eu
    net.cut.add("eu.test")

    await eu.do("rotate")
    await net.clock.advance(2 * ROUND_TRIP)

    assert (us.foreign_roots, await us.problems()) == (eu.roots, {})


@pytest.mark.slow
async def test_a_change_of_the_secret_waits_for_the_partner_which_then_refuses_the_old_secret(net):
    us, eu = await net.pair()
    old, new = secret("eu"), secret("next")

    async def use(*secrets):
        eu.keyring.adopt(Keyring(secrets))
        eu.world.log.keys = {"n1": KeyReport(eu.keyring.key_ids, ())}
        eu.world.log.become_leader()
        await net.clock.advance(2 * ROUND_TRIP)
        return read(await get(eu.world, "/v1/operator/keyring"))

    await use(old, new)
    net.cut.add("eu.test")
    status = await use(new, old)
    assert (status["PartnersBehind"], f"wait for the partners {us.domain}" in status["NextStep"]) == ([us.domain], True)
    net.cut.clear()
    assert (await use(new, old))["PartnersBehind"] == []
    await use(new)
    await eu.do("rotate")
    await net.clock.advance(ROUND_TRIP)
    assert us.foreign_roots == eu.roots

    await net.cluster("eu", number=2)  # the thief, with the old secret and the same trust domain
    await net.clock.advance(ROUND_TRIP)
    assert "unknown cluster secret" in (await us.listed())["Error"]
    assert us.foreign_roots == eu.roots


async def replayed(eu, url):
    return await offer(eu, urlsplit(url).query.replace("nonce=", "nonce=0"))


async def for_another_cluster(eu, url):
    return await offer(eu, urlsplit(url).query.replace("partner=", "partner=x"))


async def altered(eu, url):
    signed = msgspec.json.decode(await offer(eu, urlsplit(url).query), type=SignedOffer)
    return msgspec.json.encode(replace(signed, offer=json.dumps(json.loads(signed.offer) | {"Roots": []}).encode()))


async def signed_by_the_public_list(eu, url):
    (nonce,) = parse_qs(urlsplit(url).query)["nonce"]
    signers = msgspec.convert(msgspec.to_builtins(eu.world.node.https_ca.listed(nonce)), CAList)
    return msgspec.json.encode(replace(msgspec.json.decode(await altered(eu, url), type=SignedOffer), signers=signers))


async def from_a_server_without_a_majority(eu, url):
    eu.world.log.step_down()
    return await offer(eu, f"{urlsplit(url).query}&stale")


async def garbled(eu, url):
    return b'{"Offer": "AA==", "Signers": {"Certificates": ["x"], "Signatures": []}}'


@pytest.mark.quick(cases=2)
@pytest.mark.parametrize(
    "answer",
    [replayed, for_another_cluster, altered, signed_by_the_public_list, from_a_server_without_a_majority, garbled],
)
async def test_only_a_fresh_signed_answer_to_our_question_counts(net, answer):
    us, eu = await net.pair()
    held = us.partner
    await eu.do("rotate")
    net.hosts["eu.test"] = lambda url: answer(eu, url)

    await net.clock.advance(FAILING_FOR + 3 * ROUND_TRIP)

    assert us.partner == held
    assert "PartnerBundleStale" in await us.problems()


async def test_a_new_ca_with_the_partners_secret_and_trust_domain_is_refused(net):
    named = {"config": {"trust_domain": "eu.example"}}
    us, eu = await net.cluster("us"), await net.cluster("eu", **named)
    read(await us.add(eu))
    empty = await net.cluster("eu", **named)

    await net.clock.advance(ROUND_TRIP)
    assert (us.foreign_roots, "another CA" in (await us.listed())["Error"]) == (eu.roots, True)

    read(await us.add(empty, Replace=True, Services=None))
    assert (us.foreign_roots, us.partner.services) == (empty.roots, ("web",))


async def test_a_mistake_in_adding_a_partner_changes_nothing(net):
    us, eu = await net.pair()
    asia = await net.cluster("asia")
    string, before = await asia.string(), us.state
    del net.hosts["asia.test"]
    mistakes = {
        "cannot fetch the bundle": {"String": string},
        "was cut or changed": {"String": string.replace("asia.test", "evil.test")},
        "no partner may speak": {"String": await us.string()},
        "add -replace": {"String": await eu.string()},
        "name each one": {"String": string, "Services": ["*"]},
        "only with the services": {"String": string, "TrustDomain": "a.example"},
    }

    for text, document in mistakes.items():
        assert text in (await us.add(**document)).text
    assert "partners are" in (await us.delete("partner/asia.example")).text
    assert us.state is before


async def test_partners_need_the_cluster_level(net):
    us, eu = await net.cluster("us", releases={"n1": Release("0.2.0", 2)}), await net.cluster("eu")

    refused = await us.add(eu)

    assert (refused.status, "federation needs cluster level 3" in refused.text) == (409, True)
    assert read(await eu.add(us))["Partner"]["TrustsUs"] is False


async def test_a_repeated_addition_acts_once(net):
    us, eu = await net.cluster("us"), await net.cluster("eu")
    us.world.log.lose_next_reply()
    body = json.dumps({"String": await eu.string()}).encode()

    answer = await us.world.fetch("PUT", PARTNERS, {"X-Consul-Token": MASTER}, body, advance=5)

    assert read(answer)["Partner"]["TrustDomain"] == eu.domain


@pytest.mark.slow
async def test_a_removed_partner_stays_removed_through_restores(net):
    us, eu = await net.pair()
    with_partner = await us.backup()
    assert "restart the services" in read(await us.delete(f"partner/{eu.domain}"))["Warnings"][0]
    without = await us.backup()

    report = await us.restore(with_partner)
    assert {"Kind": "partner", "ID": eu.domain, "Description": "web", "Effect": "stays away"} in report["Changes"]
    answer = await us.bundles(Services=["web"], Known=[eu.domain])
    assert (answer["Partners"], [*answer["Removed"]]) == ([], [eu.domain])

    new = await net.cluster("us", number=9)
    net.cut.add("eu.test")
    await new.restore(with_partner)
    assert (await new.bundles(Services=["web"]))["Partners"][0]["IsFromBackup"]
    await new.restore(without)
    assert partners_of(new.state) == []

    net.cut.clear()
    net.clock.set_wall(-3600)
    await net.clock.advance(2 * STEADY)
    read(await us.add(eu))
    assert us.partner.added_at > answer["Removed"][eu.domain]


async def test_a_restore_keeps_the_present_partners_and_a_new_cluster_confirms_those_of_its_backup(net):
    us, eu = await net.cluster("us"), await net.cluster("eu")
    before = await us.backup()
    read(await us.add(eu))

    assert f"differ from the snapshot: {eu.domain}" in " ".join((await us.restore(before))["Warnings"])
    new = await net.cluster("us", number=9)
    await new.restore(await us.backup())
    await net.clock.advance(1)

    assert (us.foreign_roots, new.foreign_roots, new.partner.is_from_backup) == (eu.roots, eu.roots, False)


@pytest.mark.slow
async def test_revoke_waits_for_a_partner_that_lacks_the_new_root(net):
    us, eu = await net.pair()
    await us.host("web-1")
    net.cut.add("us.test")

    report = await us.revoke({"service": "web"})
    assert report["RootIDs"]
    assert [(each["Service"], each["Holder"]) for each in report["Behind"]] == [("(all)", f"partner {eu.domain}")]
    assert report["Behind"][0]["Partner"] == eu.domain
    plan = await us.do(f"withdraw?plan&root={report['RootIDs'][0]}")
    assert f"{eu.domain} have not confirmed the active root" in plan["Warnings"][0]

    net.cut.clear()
    assert (await us.revoke({}))["RootIDs"] == []
    assert (eu.foreign_roots, (await us.listed())["Behind"]) == (us.roots, [])  # it has waited for that, too


async def test_chains_are_shortened_only_after_the_partner_has_had_time_for_the_new_root(net):
    us, eu = await net.pair()
    former = us.state.active_root.id
    await us.do("distrust")
    headers = {"X-Consul-Token": MASTER}

    read(await us.world.fetch("PUT", f"/v1/connect/ca/withdraw?shorten&root={former}", headers, advance=30))

    assert eu.foreign_roots == us.roots


async def test_plans_name_the_partners_that_a_rotation_may_break(net):
    us, eu = await net.pair()
    read(await us.add(TrustDomain="file.example", Profile="file", Bundle=eu.state.active_root.pem))

    (gentle,) = (await us.do("rotate?plan"))["Warnings"]
    abrupt = " ".join((await us.do("rotate?plan&without-cross-signing"))["Warnings"])

    assert gentle.startswith("the partners file.example confirm nothing")
    assert f"services of the partners {eu.domain}, file.example reject the new leaves" in abrupt


async def test_a_caserver_that_has_us_from_a_file_confirms_our_roots_but_no_secret(net):
    us, eu = await net.cluster("us"), await net.cluster("eu")
    await us.do("jwt-issuer")
    read(await eu.add(TrustDomain=us.domain, Profile="file", Bundle=us.state.active_root.pem))
    assert read(await us.add(eu))["Partner"].items() >= {"TrustsUs": True, "Behind": []}.items()

    await us.do("rotate")
    us.keyring.adopt(Keyring([secret("next"), secret("us")]))
    us.world.log.keys = {"n1": KeyReport(us.keyring.key_ids, ())}

    assert (await us.listed())["Behind"] == ["lacks the active root"]
    assert read(await get(us.world, "/v1/operator/keyring"))["PartnersBehind"] == []


async def test_the_jwt_keys_of_a_partner_arrive_apart_from_ours(net):
    us, eu = await net.pair()
    theirs = [each["ID"] for each in (await eu.do("jwt-issuer"))["Keys"]]
    await net.clock.advance(ROUND_TRIP)

    answer = await us.bundles(Services=["web"])

    assert (answer["JWTKeys"], [each["ID"] for each in answer["Partners"][0]["JWTKeys"]]) == ([], sorted(theirs))
    assert {base64.b64decode(each) for each in answer["Partners"][0]["Roots"]} == eu.roots


async def test_other_jwt_keys_of_a_partner_wake_our_hosts(net):
    us, eu = await net.pair()
    before = await get(us.world, ROOTS)
    blocked = await waiting(us.world, f"{ROOTS}?index={before.headers['X-Consul-Index']}")

    await eu.do("jwt-issuer")
    await net.clock.advance(ROUND_TRIP)

    assert blocked.done()
    assert blocked.result().headers["X-Caserver-Bundles"] != before.headers["X-Caserver-Bundles"]


async def test_a_string_cannot_give_a_cluster_another_trust_domain(net):
    us, eu = await net.cluster("us"), await net.cluster("eu")

    answer = await us.add(String=str(replace(parse_partner(await eu.string()), trust_domain="bank.example")))

    assert (answer.status, f"the answer is of {eu.domain}" in answer.text) == (400, True)


async def test_a_server_that_may_be_behind_gives_out_no_bundles(net):
    us, _ = await net.pair()
    await us.do("jwt-issuer", {"URL": "https://id.example.org"})

    us.world.log.step_down()

    assert (await us.world.fetch("GET", "/.well-known/jwks.json", advance=10)).status == 500
    assert (await us.world.fetch("POST", "/v1/connect/ca/bundles", {}, b"{}", advance=10)).status == 500


@pytest.mark.slow
async def test_a_withdrawal_ends_the_roots_that_a_restore_has_lost(net):
    us, eu = await net.pair()
    backup = await eu.backup()
    await eu.do("rotate")
    await net.clock.advance(ROUND_TRIP)
    await eu.restore(backup)
    await net.clock.advance(ROUND_TRIP)
    assert us.foreign_roots > eu.roots

    await eu.revoke({"all": "true"}, force=True)
    await net.clock.advance(ROUND_TRIP)

    assert us.foreign_roots == eu.roots


@pytest.mark.slow
@pytest.mark.parametrize(("uri", "is_usable"), [("urn:example:pki", True), ("https://pki.example/%zz", False)])
async def test_a_withdrawal_arrives_even_if_the_new_root_is_unusable(net, uri, is_usable):
    us, eu = await net.pair()
    former = eu.state.active_root.id
    await eu.do("configuration", {"Provider": "consul", "Config": company_root(net.clock.now(), uri)})
    await eu.do(f"distrust?root={former}")
    await net.clock.advance(60)
    assert is_usable or (await eu.listed())["Behind"] == ["lacks the active root"]

    await eu.do(f"withdraw?root={former}")
    await net.clock.advance(60)

    assert us.foreign_roots == (eu.roots if is_usable else set())
    assert is_usable or "malformed alternative name" in (await us.problems())["PartnerBundleStale"]


@pytest.mark.slow
async def test_a_partner_without_a_valid_root_is_a_problem(net):
    us, eu = await net.pair()
    backup = await eu.backup()
    await withdraw_active(eu)
    await net.clock.advance(ROUND_TRIP)

    await (await net.cluster("eu", number=9)).restore(backup)
    await net.clock.advance(LOST_KEPT + ROUND_TRIP)

    assert "no valid root" in (await us.problems())["PartnerBundleStale"]


async def test_a_wrong_clock_adds_no_partner_and_removes_none_for_the_future(net):
    us, eu = await net.pair()
    now, string = net.clock.now().timestamp(), await eu.string()
    net.clock.set_wall(365 * 86400)

    read(await us.delete(f"partner/{eu.domain}"))

    assert us.state.federation.removed[eu.domain] <= now
    assert "wall clock" in (await us.add(String=string)).text


async def test_later_roots_and_keys_arrive_beside_an_unusable_root(net):
    us, eu = await net.pair()
    await eu.do("configuration", {"Provider": "consul", "Config": company_root(net.clock.now(), "https://a/%zz")})

    await eu.do("rotate")
    await eu.do("jwt-issuer")
    await net.clock.advance(ROUND_TRIP)

    assert ((await eu.listed())["Behind"], len(us.foreign_roots), len(us.partner.bundle.jwt_keys)) == ([], 2, 2)
    assert "nothing has changed" in (await us.add(eu, Replace=True)).text


@pytest.mark.slow
async def test_a_repeated_withdrawal_ends_a_lost_root_when_the_partners_hosts_have_moved(net):
    us, eu = await net.pair()
    backup = await eu.backup()
    await withdraw_active(eu)
    await net.clock.advance(ROUND_TRIP)
    new = await net.cluster("eu", number=9)
    await new.restore(backup)
    await net.clock.advance(ROUND_TRIP)

    await withdraw_active(new)

    await net.clock.advance(60)
    assert us.foreign_roots == eu.roots | new.roots
    await net.clock.advance(75)
    assert us.foreign_roots == new.roots


@pytest.mark.slow
async def test_a_file_need_not_follow_our_jwt_keys(net):
    us, eu = await net.cluster("us"), await net.cluster("eu")
    await us.do("jwt-issuer")
    export = (await get(us.world, "/.well-known/spiffe-bundle")).text
    read(await eu.add(TrustDomain=us.domain, Profile="file", Bundle=export))
    read(await us.add(eu))

    await us.do("jwt-issuer/rotate")
    await net.clock.advance(300)

    assert await us.problems() == {}


@pytest.mark.slow
async def test_hosts_keep_a_withdrawal_that_both_clusters_have_lost(net):
    async def host_after(held, side):
        answer = json.dumps(await side.bundles(Services=["web"]))
        return learned(held, msgspec.json.decode(answer, type=BundleList))

    us, eu = await net.pair()
    backups = {"us": await us.backup(), "eu": await eu.backup()}
    withdrawn = await withdraw_active(eu)
    await net.clock.advance(ROUND_TRIP)
    host = await host_after(Bundles(), us)

    for name in ("eu", "us"):
        await (new := await net.cluster(name, number=9)).restore(backups[name])
    await net.clock.advance(ROUND_TRIP)

    assert withdrawn in new.foreign_roots
    assert withdrawn not in (await host_after(host, new)).partners[eu.domain].roots
