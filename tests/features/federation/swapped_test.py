"""A partner that a thief has swapped for an impostor, and its replacement by a fresh string."""

import msgspec

from caserver.client.model.bundles import Bundles, learned
from caserver.pki.bundle_list import BundleList
from caserver.pki.certificates import der_fingerprint
from caserver.server.replication.log import submit
from caserver.server.state.machine.federation_apply import is_same_source
from caserver.server.state.stored.commands import RefreshPartner
from caserver.server.state.stored.federation import Bundle, Endpoint, Partner, Remote
from tests.testkit.api.partners import ROUND_TRIP
from tests.testkit.api.revoking import read
from tests.testkit.cli import at_leader, with_partners

net, world, run = with_partners.net, with_partners.world, at_leader.run

EU = {"config": {"trust_domain": "eu.example"}}


async def learn(us, held):
    answer = await us.bundles(Services=["web"], Known=list(held.partners))
    return learned(held, msgspec.json.decode(msgspec.json.encode(answer), type=BundleList))


async def test_a_fresh_string_ends_the_roots_keys_and_lies_of_an_impostor(net, run):
    us, eu, impostor = net.hosts["us.test"], await net.cluster("eu", **EU), await net.cluster("impostor", **EU)
    for each in (eu, impostor):
        await each.do("jwt-issuer", {})
    read(await us.add(impostor))
    # The state after an answer that reports the real root as withdrawn.
    partner, (real,) = us.partner, eu.roots
    lie = msgspec.structs.replace(partner.remote, withdrawals=((der_fingerprint(real), 1),))
    await submit(us.world.log, RefreshPartner(0, "eu.example", partner.added_at, partner.bundle, lie))
    host, backup = await learn(us, Bundles()), await us.backup()

    printed = await run(f"connect ca partner add -replace {await eu.string()}")

    assert ("no longer trusted: 1" in printed, der_fingerprint(real) in printed) == (True, True)
    for held in (us.partner.bundle, (await learn(us, host)).partners["eu.example"]):
        assert (held.roots, set(held.jwt_keys)) == ((real,), set(eu.state.jwt.published))
    await us.restore(backup)
    await net.clock.advance(ROUND_TRIP)
    assert us.foreign_roots == eu.roots


def test_a_source_that_also_had_a_ca_of_the_thief_is_another_one():
    def swapped(*authorities):
        return Partner("eu.example", (), Endpoint("caserver"), Bundle(), Remote(authorities))

    assert not is_same_source(swapped("real", "thief"), ["real"])
    assert is_same_source(swapped("real"), ["real", "next"])


async def test_the_list_shows_what_the_partner_reads_of_itself(net, run):
    us, eu = net.hosts["us.test"], await net.cluster("eu")
    read(await us.add(eu))

    theirs, ours = (await run("connect ca partner list")).split("This cluster:")

    for text, side in ((theirs, eu), (ours, us)):
        assert f"CAs of HTTPS: {side.world.node.https_ca.fingerprints[0][:32]}\n" in text
        assert f"roots: {der_fingerprint(*side.roots)[:32]}\n" in text
    assert "addresses: https://eu.test:8501" in theirs


async def test_the_status_and_the_plan_of_a_revocation_name_a_partner_that_does_not_answer(net, run):
    us, eu = net.hosts["us.test"], await net.cluster("eu")
    read(await eu.add(us))
    read(await us.add(eu))
    assert "has failed" not in await run("connect ca revoke -all -dry-run")

    net.cut.add("eu.test")
    await net.clock.advance(3 * ROUND_TRIP)

    assert f"the last fetch from the partner {eu.domain} has failed" in await run("connect ca revoke -all -dry-run")
    assert "Warning: PartnerBundleStale" in await run("connect ca status")
