"""Writes auth methods at a follower, and collects the warnings of the command."""

from __future__ import annotations

import json

import pytest
import pytest_asyncio

from tests.testkit.api.acl_world import guarded
from tests.testkit.builders import jwts


@pytest_asyncio.fixture
async def world():
    async with guarded(dev=False, node="n2") as follower:
        yield follower


@pytest.fixture
def write(run, tmp_path):
    async def warnings(words, **members):
        file = tmp_path / "config.json"
        file.write_text(json.dumps(jwts.config(**members)))
        printed = await run(f"auth-methods {words} -config=@{file}")
        return [line for line in printed.splitlines() if line.startswith("Warning: ")]

    return warnings
