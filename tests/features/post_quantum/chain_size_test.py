"""Chains are limited in bytes, but no change of the roots is refused for that."""

import random

import pytest

from caserver.common.key_types import MLDSA_KEYS
from caserver.pki.chain import CROSS_SIGNED_BYTES_MAX, OVERLAP_MIN
from caserver.pki.sizes import der_bytes
from caserver.server.raft.engine import COMMAND_BYTES_MAX
from caserver.server.state.machine.codec import encode_command
from tests.features.post_quantum.rig import CA, EC, MLDSA, able_fleet, configure, to_mldsa, with_trial
from tests.testkit.api.acl_world import get, put
from tests.testkit.api.revoking import read
from tests.testkit.judges.paths import verify_chain
from tests.testkit.rigs.nodes import split_chain
from tests.testkit.seeds import seeded

HANDSHAKE_MAX = 32 << 10  # of a message, in Java
LARGEST = {"PrivateKeyBits": 87, "LeafKeyType": "mldsa-87"}
TYPES = [EC, *(MLDSA | {"PrivateKeyBits": bits} for bits in (44, 65, 87, 87))]


class Story:
    def __init__(self, fleet, holder):
        self.fleet, self.holder, self.world = fleet, holder, fleet.world

    def accepting(self):
        """Return the roots that alone accept the latest leaf."""
        leaf, *rest = split_chain(self.holder.chain)
        roots, now = self.fleet.state.roots, self.world.clock.now()
        return {each.id for each in roots if verify_chain(leaf, rest, [each.pem], now) is None}

    async def check(self):
        """Get the largest leaf, and check the size of its chain and the verdict of the server."""
        await self.fleet.pass_time(1)
        is_mldsa = self.fleet.state.active_root.key_type == "mldsa"
        read(await self.holder.renew(MLDSA_KEYS[87].generate() if is_mldsa else None))
        sizes = [*map(der_bytes, split_chain(self.holder.chain))]
        assert sum(sizes[1:]) <= CROSS_SIGNED_BYTES_MAX
        assert sum(sizes) + 8 + 5 * len(sizes) < HANDSHAKE_MAX
        assert self.fleet.state.active_root.id in self.accepting()
        assert max(len(encode_command(each)) for each in self.world.leader_log.applied()) <= COMMAND_BYTES_MAX
        found = read(await get(self.world, f"{CA}/chains"))
        if found["Remedy"]:
            named = {each.id for each in self.fleet.state.roots if each.id[:8] in found["Result"]}
            assert named, found
            assert not named & self.accepting(), found
        return found

    async def rotate(self, settings=None):
        before, former = self.accepting(), self.fleet.state.active_root
        is_same = settings is None or (former.key_type, former.key_bits) == (*settings.values(),)

        async def send(query):
            if is_same:
                return read(await put(self.world, f"{CA}/rotate?{query}"))
            return read(await configure(self.fleet, settings, f"allow-unchecked&{query}"))

        plans = await send("plan"), await send("")
        await self.check()
        assert former.id in self.accepting()
        for plan in plans:
            warnings = [text for text in plan["Warnings"] if "none for these roots" in text]
            assert {each for each in before if each in "".join(warnings)} == before - self.accepting()
            assert len(warnings) <= 1

    async def undo(self):
        former = self.fleet.state.former_root
        if former is not None and former.distrusted_at is None:
            read(await with_trial(self.fleet, "PUT", f"{CA}/undo?allow-unchecked"))

    async def distrust(self):
        read(await put(self.world, f"{CA}/distrust"))

    async def withdraw(self, chance):
        if former := [each.id for each in self.fleet.state.roots if not each.active]:
            root_id = chance.choice(former)
            for step in ("&shorten", ""):
                answer = await put(self.world, f"{CA}/withdraw?root={root_id}{step}")
                assert answer.status == 200 or "has cross-signed the root" in answer.text, answer.text

    async def revoke(self):
        await self.fleet.revoke({"all": ""}, force=True)
        assert len(self.fleet.state.roots) == 1


async def story_of(fleet):
    await to_mldsa(fleet, **LARGEST)
    return Story(fleet, await fleet.host("web-1"))


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
async def test_any_sequence_of_changes_keeps_chains_short_and_valid(seed):
    chance = random.Random(seeded(seed))
    async with able_fleet(seed=seeded(seed)) as fleet:
        story = await story_of(fleet)
        for step in chance.choices(["rotate", "undo", "distrust", "withdraw", "revoke"], [14, 5, 1, 2, 1], k=20):
            if step == "rotate":
                await story.rotate(chance.choice(TYPES))
            else:
                await (story.withdraw(chance) if step == "withdraw" else getattr(story, step)())
                await story.check()
        await story.revoke()
        assert not (await story.check())["Remedy"]


@pytest.mark.slow
@pytest.mark.parametrize("end", ["revoke", "withdraw"])
async def test_many_of_the_largest_roots_can_be_removed_at_once(end):
    async with able_fleet() as fleet:
        story = await story_of(fleet)
        for _ in range(12):
            await story.rotate()
        former = fleet.state.former_root
        if end == "revoke":
            await story.revoke()
        else:
            await story.distrust()
            for step in ("&shorten", ""):
                read(await put(fleet.world, f"{CA}/withdraw?root={former.id}{step}"))
        await story.check()


@pytest.mark.slow
async def test_a_root_whose_overlap_has_ended_raises_no_alarm_behind_a_long_chain():
    async with able_fleet() as fleet:
        first = fleet.state.active_root
        await to_mldsa(fleet)
        await fleet.world.clock.advance(OVERLAP_MIN.total_seconds() + 3600)
        for _ in range(3):
            read(await put(fleet.world, f"{CA}/rotate"))

        found = read(await get(fleet.world, f"{CA}/chains"))

        assert (fleet.state.root(first.id) is not None, found["Remedy"]) == (True, ""), found
