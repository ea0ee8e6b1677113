import pytest_asyncio

from tests.testkit.api.acl_world import guarded
from tests.testkit.api.machines import set_up


@pytest_asyncio.fixture
async def world():
    async with guarded() as found:
        await set_up(found)
        yield found
