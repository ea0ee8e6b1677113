"""The authorities of a leader and a follower in this process, with a real Vault server."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from datetime import timedelta
from pathlib import Path
from secrets import token_hex
from typing import Any

from caserver.common.environment import SystemEntropy
from caserver.server.acl.permissions import Caller
from caserver.server.authority.upkeep.provider_health import Ability
from caserver.server.daemon.assembly import Server
from caserver.server.operations.request import Request
from caserver.server.providers.vault.factory import VaultFactory
from caserver.server.providers.vault.settings import VaultLocal
from tests.testkit.builders.formats import parse_initial
from tests.testkit.doubles.fakes import FakeLog
from tests.testkit.programs.openbao import unique
from tests.testkit.programs.vault import VaultLab
from tests.testkit.rigs.assembled import assembled
from tests.testkit.rigs.in_process import SteppedClock
from tests.testkit.rigs.nodes import CLUSTER_ID, KEYRING, WithoutHandshakes
from tests.testkit.waiting import HANG_LIMIT


@dataclass
class Member:
    """One of the two servers."""

    log: FakeLog
    clock: SteppedClock
    server: Server

    async def tried(self) -> Ability:
        """Return the result of a trial that begins after this call."""
        await self.server.authority.try_signing()
        self.clock.step(timedelta(seconds=1))
        return await self.server.authority.try_signing()

    async def reasons(self) -> dict[str, str]:
        """Return the symptoms after a new trial, by code."""
        return {fault.code: fault.text for fault in (await self.tried()).faults}

    async def execute(self, request: Request[Any]) -> Any:
        return await self.server.dispatcher.execute(Caller(request_id=token_hex()), request)


@asynccontextmanager
async def vault_pair(lab: VaultLab, directory: Path, **settings: object) -> AsyncIterator[list[Member]]:
    """Yield the leader n1 and the follower n2. The ``file_dir`` of each is the folder of its name in ``directory``."""
    paths = {"RootPKIPath": unique("root"), "IntermediatePKIPath": unique("inter")}
    config = {"ClusterID": CLUSTER_ID, "Address": lab.server.address, **paths, **settings}
    first = FakeLog("n1")
    members = []
    for log in (first, first.elsewhere("n2")):
        clock = SteppedClock()
        local = VaultLocal(file_dir=directory / log.node)
        factory = VaultFactory(local, clock=clock, entropy=SystemEntropy(), workers=lab.workers, pool_size=lab.threads)
        server = assembled(
            log,
            keyring=KEYRING,
            clock=clock,
            entropy=SystemEntropy(),
            workers=WithoutHandshakes(),
            providers={"vault": factory},
            initial=parse_initial("vault", config, local=local),
        )
        members.append(Member(log, clock, server))
    tasks = [asyncio.ensure_future(member.server.authority.run()) for member in members]
    try:
        await asyncio.wait_for(first.changed(lambda state, _: state.active_root, None), HANG_LIMIT)
        yield members
    finally:
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
