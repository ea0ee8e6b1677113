"""Many leaves at once, and the largest ones, fit every limit on their way."""

import asyncio
import gc
import tracemalloc

import pytest
from msgspec.structs import replace

from caserver.common.key_types import MLDSA_KEYS
from caserver.common.net.slow_readers import BYTES_MAX
from caserver.common.text.fields import Secret
from caserver.pki.csr import MAX_CSR_CHARS, make_csr
from caserver.pki.spiffe import MAX_SERVICE_BYTES, ServiceID
from caserver.server.acl.permissions import Caller
from caserver.server.authority.leaves.issuance import MLDSA_PLACES
from caserver.server.node.channel import FRAME_MAX
from caserver.server.node.frames import encode_answer
from caserver.server.node.held_chains import LONG_CHAIN
from caserver.server.operations.ca import LEAVES_MAX, LeavesSigned, SignLeaves
from caserver.server.state.stored.commands import IssueLeaves
from tests.features.post_quantum.rig import CA, MLDSA, able_fleet
from tests.testkit.api.acl_world import MASTER, get, put
from tests.testkit.api.revoking import new_key, read
from tests.testkit.rigs.nodes import split_chain

LEAF = "/v1/agent/connect/ca/leaf"
UNLIMITED = {"CSRMaxPerSecond": 0}
LARGEST = MLDSA | UNLIMITED | {"PrivateKeyBits": 87, "LeafKeyType": "mldsa-87"}
OPERATOR = Caller(token=Secret(MASTER), source="n1 127.0.0.1:1")


def csr_of(fleet, key, service="web"):
    return make_csr(key, ServiceID(fleet.state.trust_domain, "dc1", service).uri)


async def fill_the_chain(fleet):
    for _ in range(4):
        read(await put(fleet.world, f"{CA}/rotate"))


async def test_a_message_with_the_largest_leaves_fits_into_a_frame():
    async with able_fleet(config=LARGEST) as fleet:
        await fill_the_chain(fleet)
        csr = csr_of(fleet, MLDSA_KEYS[87].generate(), "x" * MAX_SERVICE_BYTES)
        (leaf,) = (await fleet.world.node.leader.execute(OPERATOR, SignLeaves((csr,)))).results

    names = "x" * 9000  # in PEM, more than the longest names of templates and grants
    size = len(encode_answer(LeavesSigned((replace(leaf, chain_pem=leaf.chain_pem + names),) * LEAVES_MAX)))
    assert (len(csr) <= MAX_CSR_CHARS, len(split_chain(leaf.chain_pem))) == (True, 4)
    assert size <= FRAME_MAX <= BYTES_MAX // 2


@pytest.mark.slow
async def test_a_hundred_of_the_largest_csrs_are_signed_in_one_request():
    async with able_fleet(config=LARGEST) as fleet:
        csr = csr_of(fleet, MLDSA_KEYS[87].generate(), "x" * MAX_SERVICE_BYTES)

        leaves = read(await put(fleet.world, f"{CA}/sign", {"CSRs": [csr] * 100}))
        refused = await put(fleet.world, f"{CA}/sign", {"CSRs": [csr] * 101})

    assert ["CertPEM" in each for each in leaves] == [True] * 100
    assert (refused.status, "100" in refused.text) == (400, True)


@pytest.mark.slow
async def test_leaves_that_could_not_be_signed_in_time_are_refused_at_once():
    async with able_fleet(config=MLDSA | UNLIMITED | {"PrivateKeyBits": 44}) as fleet:
        body = {"CSRs": [csr_of(fleet, new_key())] * 100}
        fleet.world.leader_log.hold(IssueLeaves)
        asking = [asyncio.ensure_future(put(fleet.world, f"{CA}/sign", body)) for _ in range(4)]
        (first,), _ = await asyncio.wait(asking, return_when=asyncio.FIRST_COMPLETED)
        assert {(each["Status"], "overloaded" in each["Error"]) for each in read(first.result())} == {(429, True)}

        fleet.world.leader_log.release()
        results = [each for answer in await asyncio.gather(*asking) for each in read(answer)]

        assert sum("CertPEM" in each for each in results) == MLDSA_PLACES
        assert "CertPEM" in read(await put(fleet.world, f"{CA}/sign", {"CSR": body["CSRs"][0]}))


async def test_keys_of_many_messages_are_made_one_in_each_turn_of_the_loop():
    async with able_fleet(config=LARGEST) as fleet:
        node, made, most = fleet.world.node, [], 0
        entropy, generate = node.entropy, node.entropy.private_key
        entropy.private_key = lambda *kind: made.append(kind) or generate(*kind)
        asking = asyncio.gather(*(node.leaf_cache.leaf(OPERATOR, f"s{number}") for number in range(24)))
        while not asking.done():
            before = len(made)
            await asyncio.sleep(0)
            most = max(most, len(made) - before)

        assert (len(await asking), made, most) == (24, [("mldsa", 87)] * 24, 1)


@pytest.mark.slow
async def test_cached_leaves_share_a_long_chain_and_lose_its_end_with_a_root():
    async with able_fleet(config=LARGEST) as fleet:
        await fill_the_chain(fleet)
        first = read(await get(fleet.world, f"{LEAF}/web"))
        tracemalloc.start()
        try:
            for number in range(50):
                read(await get(fleet.world, f"{LEAF}/s{number}"))
            gc.collect()
            used = tracemalloc.get_traced_memory()[0]
        finally:
            tracemalloc.stop()
        assert used / 50 < 2 * LONG_CHAIN < len(first["CertPEM"])
        assert read(await get(fleet.world, f"{LEAF}/web")) == first

        *_, gone, _, _, _ = sorted(fleet.state.roots, key=lambda each: each.create_index)
        for step in ("&shorten", ""):
            read(await put(fleet.world, f"{CA}/withdraw?root={gone.id}{step}"))

        later = read(await get(fleet.world, f"{LEAF}/web"))
        assert split_chain(later["CertPEM"]) == split_chain(first["CertPEM"])[:-1]
