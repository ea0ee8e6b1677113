"""Hosts keep their connections while the leader is only slow."""

import json
from types import SimpleNamespace

from caserver.pki.csr import make_csr
from caserver.pki.spiffe import ServiceID
from caserver.server.node.overload import is_reissuing
from caserver.server.operations.request import Signs
from tests.testkit.api.revoking import new_key
from tests.testkit.api.world import running


async def test_the_order_of_an_agent_learns_when_to_return():
    async with running(dev=False, node="n2") as world:
        leader = world.hop.servers["n1"]

        async def execute(caller, request):
            if request.operation.signs is Signs.LEAVES:
                world.clock.jump(6)
            return await leader.execute(caller, request)

        world.hop.servers["n1"] = SimpleNamespace(node=leader.node, execute=execute)
        csr = make_csr(new_key(), ServiceID(world.log.state.trust_domain, "dc1", "web").uri)

        answer = await world.fetch("PUT", "/v1/connect/ca/sign", body=json.dumps({"CSRs": [csr]}).encode(), advance=20)

        assert (answer.status, answer.headers["Retry-After"]) == (429, "5")


async def test_orders_may_wait_only_for_ten_minutes_after_a_rotation():
    async with running() as world:

        def may_wait():
            return is_reissuing(world.log.state, world.clock.now().timestamp())

        assert not may_wait()
        await world.fetch("PUT", "/v1/connect/ca/rotate")
        assert may_wait()
        world.clock.jump(600)
        assert not may_wait()
