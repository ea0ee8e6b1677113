import pytest_asyncio

from tests.testkit.operator.simulated import simulated


@pytest_asyncio.fixture
async def place(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)  # advice may name a file
    async with simulated(tmp_path) as found:
        yield found
