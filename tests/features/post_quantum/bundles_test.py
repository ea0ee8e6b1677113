"""No bundle leaves out a root in silence, and no partner meets an ML-DSA root unannounced."""

import json

import pytest
import pytest_asyncio

from caserver.common.environment import epoch_seconds
from caserver.server.authority.download import WrongStatus
from caserver.server.replication.log import commit
from caserver.server.state.machine.apply import apply
from caserver.server.state.machine.federation_apply import partners_of
from caserver.server.state.stored.commands import AddPartner, BeginChange
from caserver.server.state.stored.results import Applied, Refused
from tests.features.post_quantum.rig import CA, EC, MLDSA, NEW, configure, to_mldsa
from tests.testkit.api.acl_world import get
from tests.testkit.api.bundle_endpoints import BUNDLE, EU, WEB, document, serve
from tests.testkit.api.partners import internet
from tests.testkit.api.revoking import read
from tests.testkit.cli import at_leader

NO_FORM = "the SPIFFE bundle has no form for an ML-DSA root"
run = at_leader.run


@pytest_asyncio.fixture
async def net():
    async with internet() as found:
        yield found


@pytest_asyncio.fixture
async def us(net):
    return await net.cluster("us", tls_library=lambda: NEW)


@pytest.fixture
def world(us):
    return us.world


async def test_every_bundle_is_an_error_until_the_mldsa_root_is_withdrawn(net, us, run):
    async def answers():
        found = [await us.world.fetch("GET", each) for each in (BUNDLE, f"{BUNDLE}?stale", f"{CA}/offer?nonce=1")]
        return {(each.status, NO_FORM in each.text) for each in found}

    serve(net, document(EU))
    read(await get(us.world, BUNDLE))  # the server now has this answer ready
    await to_mldsa(us)
    mldsa = us.state.active_root.id
    assert await answers() == {(409, True)}
    assert NO_FORM in await run("partners export", 1)

    read(await configure(us, EC))
    refused = await us.add(**WEB)
    assert (await answers(), refused.status, NO_FORM in refused.text) == ({(409, True)}, 409, True)

    await us.do(f"withdraw?root={mldsa}")
    assert await answers() == {(200, False)}
    read(await us.add(**WEB))


async def test_a_caserver_that_gets_no_offer_names_the_likely_reason(net, us):
    async def conflict(_url):
        raise WrongStatus(409)

    eu = await net.cluster("eu")
    net.hosts["us.test"] = conflict

    assert "status 409; ask the partner whether `caserver partners export`" in (await eu.add(us)).text


async def test_a_partner_stops_the_change_whatever_the_flags(net, us):
    serve(net, document(EU))
    read(await us.add(**WEB))

    answer = await configure(us, MLDSA, "allow-unchecked&force=true")

    assert (answer.status, us.state.active_root.key_type) == (400, "ec")
    assert "these partners would lose trust: eu.example" in answer.text


async def test_a_partner_that_is_added_during_the_trial_stops_the_change(net, us):
    async def add():
        read(await us.add(**WEB))

    serve(net, document(EU))
    await us.agent("web-1")

    answer = await configure(us, MLDSA, meanwhile=add)

    assert (answer.status, us.state.active_root.key_type) == (400, "ec")


async def test_a_change_during_the_first_fetch_stops_the_partner(net, us):
    async def slowly(_url):
        read(await configure(us, MLDSA, "allow-unchecked"))
        return document(EU).encode()

    net.hosts["eu.test"] = slowly

    assert ((await us.add(**WEB)).status, partners_of(us.state)) == (409, [])


async def test_an_announced_change_stops_the_partner(net, us):
    other = await net.cluster("other", tls_library=lambda: NEW)
    await to_mldsa(other)
    serve(net, document(EU))
    begin = BeginChange(
        request_id="announced",
        at=epoch_seconds(net.clock),
        expect_index=us.state.configuration_index,
        expect_epoch=us.state.ca_epoch,
        configuration=other.state.configuration.stored,
    )
    await commit(us.world.leader_log, begin)

    answer = await us.add(**WEB)

    assert (answer.status, "a change to an ML-DSA root is in progress" in answer.text) == (409, True)


async def test_a_p224_root_is_left_out_as_in_earlier_releases_but_with_warnings(net, us, run):
    warning = "the SPIFFE bundle has no form for a P-224 root"
    read(await configure(us, {"PrivateKeyBits": 224}))
    assert warning not in json.dumps(read(await us.add(await net.cluster("ca"))))  # it gets the whole certificate
    assert warning not in await run("doctor", None)

    serve(net, document(EU))
    added, answer = read(await us.add(**WEB)), await get(us.world, BUNDLE)

    assert (len(read(answer)["keys"]), answer.headers["X-Caserver-Omitted-Roots"]) == (1, us.state.active_root.id)
    assert any(warning in each for each in added["Warnings"])
    assert warning in await run("partners export")
    assert f"eu.example may reject our leaves: {warning}" in await run("connect ca doctor", None)


async def test_a_caserver_that_trusts_us_without_being_our_partner_counts_as_unchecked(net, us):
    read(await (await net.cluster("eu")).add(us))

    answer = await configure(us, MLDSA)

    assert (answer.status, "another caserver has lately fetched our roots" in answer.text) == (400, True)


async def test_the_log_takes_only_the_first_of_a_new_partner_and_a_change_to_mldsa(net, us):
    before = us.state
    serve(net, document(EU))
    read(await us.add(**WEB))
    other = await net.cluster("other", tls_library=lambda: NEW)
    await to_mldsa(other)
    (add,) = (each for each, _ in us.world.leader_log.entries if isinstance(each, AddPartner))
    begin = BeginChange("begin", add.at, before.configuration_index, before.ca_epoch, other.state.configuration.stored)

    for first, second in ((add, begin), (begin, add)):
        state, result = apply(before, first)
        assert (type(result), type(apply(state, second)[1])) == (Applied, Refused)
