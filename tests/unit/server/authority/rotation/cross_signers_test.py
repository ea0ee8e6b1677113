"""The cross-signers of each root are searched once, and the result still follows the certificates and the time."""

import random
from datetime import UTC, datetime, timedelta

import pytest

from caserver.pki.chain import CROSS_SIGNED_MAX, accepts, leads_to
from caserver.server.authority.rotation.cross_signers import leaving, vouching
from caserver.server.state.stored.model import CAState
from caserver.server.state.views.lineage import root_of
from tests.testkit.api.revoking import fleet_of, read
from tests.testkit.builders import mesh

KEY = "ec-256"
NOW, DAY = int(mesh.NOW.timestamp()), 86400
PEMS = [mesh.root(KEY, name=f"root {number}") for number in range(CROSS_SIGNED_MAX + 2)]


def link(new, old, begins=0, days=7):
    return mesh.crossed(PEMS[new], old=PEMS[old], old_key=KEY, start=mesh.NOW + timedelta(days=begins), days=days)


def state_of(pems, links):
    """The last root carries all links."""
    carried = {pems[-1]: tuple(links)}
    roots = (root_of(pem, name="", provider="consul", intermediates=carried.get(pem, ())) for pem in pems)
    return CAState(roots=tuple(roots))


def comparisons():
    """Return how often this process has compared a certificate with a possible issuer."""
    return sum(leads_to.cache_info()[:2])


def test_a_cross_signer_counts_until_the_last_second_of_its_link_also_after_the_clock_went_back():
    state = state_of(PEMS[:2], [link(1, 0)])
    old, new = state.roots

    found = [vouching(state, new, NOW + after) for after in (-DAY, 0, 7 * DAY, 7 * DAY + 1, 7 * DAY)]

    assert found == [(old,), (old,), (old,), (), (old,)]


def test_roots_beyond_the_longest_chain_leave_through_the_roots_between():
    state = state_of(PEMS, [link(number + 1, number) for number in range(len(PEMS) - 1)])

    assert vouching(state, state.roots[-1], NOW) == state.roots[1:-1]
    assert set(leaving(state, [state.roots[-1]], NOW)) == set(state.roots)
    assert leaving(state, [state.roots[0]], NOW) == [state.roots[0]]


@pytest.mark.quick(cases=2)
@pytest.mark.parametrize("seed", range(10))
def test_the_cross_signers_are_the_roots_that_accept_a_leaf_on_any_later_day(seed):
    chance = random.Random(seed)
    links = [link(*chance.sample(range(5), 2), chance.randrange(6), chance.randrange(1, 4)) for _ in range(8)]
    state = state_of(chance.sample(PEMS[:5], 4), links)
    days = [datetime.fromtimestamp(NOW + day * DAY, UTC) for day in range(10)]

    for day in chance.sample(range(10), 10):
        for root in state.roots:
            accepting = [
                each for each in state.roots if any(accepts(each.pem, root.pem, links, at) for at in days[day:])
            ]
            assert list(vouching(state, root, NOW + day * DAY)) == accepting


async def work_with(roots):
    """Return the comparisons for each request of a revocation that has piled up so many roots."""
    async with fleet_of() as fleet:

        async def counted(query):
            await fleet.world.clock.advance(60)
            before = comparisons()
            read(await fleet.ask(query))
            return comparisons() - before

        for number in range(roots - 1):
            await fleet.host(f"web-{number}")
            work = {"begin": await counted({"host": f"web-{number}"})}
        assert len(fleet.state.roots) == roots
        work["poll"] = await counted({})
        for step in ("shorten", "withdraw"):
            work[step] = await counted({"step": step, "force": "true"})
        assert len(fleet.state.roots) == 1
        return work


@pytest.mark.slow
async def test_unfinished_revocations_do_not_repeat_the_search_for_paths():
    few, many = await work_with(10), await work_with(20)

    assert many["poll"] == 0
    assert many["shorten"] + many["withdraw"] < 20 * 20
    assert many["begin"] < 6 * few["begin"]  # comparing each root with each link gives a factor of about 4
