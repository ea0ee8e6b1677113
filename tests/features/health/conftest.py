"""Each test with ``site`` runs at the leader and at a follower."""

import pytest_asyncio

from tests.features.health.site import site_of


@pytest_asyncio.fixture(params=["n1", "n2"])
async def site(request):
    async with site_of(request.param) as found:
        yield found
