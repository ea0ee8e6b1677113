"""A route takes every body that its sibling takes."""

import json
from ssl import PEM_cert_to_DER_cert

from msgspec.structs import replace

from caserver.server.api.routes.table import ROUTES
from caserver.server.state.stored.commands import AddPartner
from caserver.server.state.stored.federation import Endpoint
from tests.testkit.api.acl_world import MASTER, guarded, put
from tests.testkit.builders.partner_states import partner


def test_routes_with_the_same_body_have_the_same_limit():
    limits = {}
    for route in (each for each in ROUTES if each.takes is not None):
        assert limits.setdefault(route.takes, route.body_max) == route.body_max, route.path


async def test_a_thousand_long_names_can_be_set_for_a_partner_and_ask_for_its_bundle():
    document = {"Services": [f"service-{number:062}" for number in range(1000)]}
    async with guarded(dev=False) as world:
        added = partner(root=PEM_cert_to_DER_cert(world.log.state.active_root.pem))
        world.log.commit(AddPartner("r", 5, 0, replace(added, endpoint=Endpoint("file"))))  # so nothing is fetched
        changed = await put(world, "/v1/connect/ca/partner/eu.example", document)
        asked, anonymous = [
            await world.fetch("POST", "/v1/connect/ca/bundles", headers, json.dumps(document).encode())
            for headers in ({"X-Consul-Token": MASTER}, {})
        ]

    assert (changed.status, asked.status, anonymous.status) == (200, 200, 413)
    assert json.loads(asked.text)["Partners"][0]["Services"] == document["Services"]
