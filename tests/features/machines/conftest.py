import pytest_asyncio

from tests.contract.acl_world import guarded
from tests.features.machines.rig import set_up


@pytest_asyncio.fixture
async def world():
    async with guarded() as found:
        await set_up(found)
        yield found
