"""`partner add` waits for a fetch, and its caller may lose the permission meanwhile."""

from urllib.parse import urlsplit

from caserver.server.state.machine.federation_apply import partners_of
from tests.testkit.api.acl_world import MASTER, made_token, put
from tests.testkit.api.partners import PARTNERS, internet, offer


async def test_a_token_that_is_deleted_during_the_fetch_adds_no_partner():
    async with internet() as net:
        us, eu = await net.cluster("us"), await net.cluster("eu")
        operator, string = await made_token(us.world, 'operator = "write"'), await eu.string()

        async def delete_and_answer(url):
            path = f"/v1/acl/token/{operator['AccessorID']}"
            assert (await us.world.fetch("DELETE", path, {"X-Consul-Token": MASTER})).status == 200
            return await offer(eu, urlsplit(url).query)

        net.hosts["eu.test"] = delete_and_answer
        refused = await put(us.world, PARTNERS, {"Services": ["web"], "String": string}, operator["SecretID"])

        assert (refused.status, list(partners_of(us.state))) == (403, [])
