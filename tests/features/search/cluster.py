"""The servers of the search: one real server on a log in memory, whose API handlers are called without a socket.

No task runs between two events, because a checkpoint could not rewind it. The search calls the rounds of the leader's loops.
"""

import asyncio
from contextlib import asynccontextmanager, suppress
from types import SimpleNamespace

from msgspec import json

from caserver.common.environment import InlineWorkers, release
from caserver.common.text.fields import Secret
from caserver.errors import Conflict
from caserver.pki.proof import prove
from caserver.server.api.call import Call
from caserver.server.api.options import parse
from caserver.server.api.serving.routing import find
from caserver.server.internode.releases import Release
from caserver.server.operations.ca import ReadRevocation
from tests.testkit.api.acl_world import MASTER, ON
from tests.testkit.doubles.fakes import FakeLog, settle
from tests.testkit.doubles.memory_disk import MemoryDisk
from tests.testkit.rigs.assembled import agent_settings, assembled
from tests.testkit.rigs.nodes import KEYRING, initial_configuration
from tests.testkit.rigs.record_disk import record_keeper

CA = "/v1/connect/ca"


@asynccontextmanager
async def meanwhile(*coroutines):
    """Run coroutines until they wait, and cancel them at the end of the block."""
    async with asyncio.TaskGroup() as group:
        tasks = [group.create_task(coroutine) for coroutine in coroutines]
        await settle()
        yield
        for task in tasks:
            task.cancel()
    await settle()


class _WithoutProofs(InlineWorkers):
    """Leaves out the trial handshakes of a rotation, which are slow. The rules verify the chains of all programs."""

    async def run(self, function, *arguments):
        return [] if function is prove else await super().run(function, *arguments)


class Cluster:
    def __init__(self, clock, entropy):
        self.clock = clock
        self.entropy = entropy
        self.terms = 0  # starts, elections and restores so far
        self._log = None
        self._server = None

    @property
    def state(self):
        return self._log.state

    async def initialize(self, level):
        """Become a new cluster with empty disks."""
        self._log = FakeLog()
        self._log.releases = {self._log.node: Release(release(), level)}
        await self.restart()
        async with meanwhile(self._server.authority.run()):
            await settle()
        self._log.releases = {}
        assert self.state.active_root
        assert self.state.level == level

    async def restart(self):
        """Keep only the log."""
        self._server = assembled(
            self._log,
            keyring=KEYRING,
            clock=self.clock,
            entropy=self.entropy,
            config=agent_settings(acl=ON, dev=False),
            workers=_WithoutProofs(),
            initial=initial_configuration(cluster_id=f"2a3b4c5d-1111-4222-8333-{self.entropy.bytes(6).hex()}"),
        )
        await self.elect()

    async def restart_from_disk(self, *, is_crash):
        disk = MemoryDisk()
        if not is_crash:
            await self._server.node.receipts.hand_over()
        await record_keeper(self._server.node, disk).save()
        await self.restart()
        await record_keeper(self._server.node, disk).load()

    async def elect(self):
        self._log.become_leader()
        await self._notice_term()

    async def restore(self, archive):
        await self.send("PUT", "/v1/snapshot", archive)
        await self._notice_term()

    async def _notice_term(self):
        self.terms += 1
        async with meanwhile(self._server.background["receipts"]()):
            self._server.authority.clock_guard.fault()

    async def maintain(self):
        """Let the leader remove expired leaves and unused roots."""
        while await self._server.authority._maintenance.step():
            pass

    async def look(self):
        """Let the leader look at the revocation once."""
        await self._server.authority._revocations.take_due_steps()

    async def keep_facts(self):
        """Let the leader store failures, and end the skips and dismissals of holders that have called again."""
        for keeper in self._server.authority._keepers:
            await keeper.look()

    async def revocation(self):
        """Return the document of the latest revocation, without taking a step; None if it needs a decision first."""
        with suppress(Conflict):
            if self.state.level < ReadRevocation.operation.level:
                return await self.put(f"{CA}/revoke?plan")
            return await self.get(f"{CA}/revocation")

    async def send(self, method, target, body=b"", *, token=MASTER, headers=None):
        """Return the reply of a handler, or raise its error."""
        path, _, query = target.partition("?")
        routes, tail = find(SimpleNamespace(method=method, path=path, query=query))
        options = parse(query, headers or {}, Secret(token) if token else None, reading=method == "GET")
        reply = await routes.methods[method].handler(self._server.node, Call(options, "192.0.2.1:1", body, tail))
        if reply.on_end:
            reply.on_end(True)
        return reply

    async def get(self, target, **options):
        return document_of(await self.send("GET", target, **options))

    async def put(self, target, document=None, *, method="PUT", **options):
        return document_of(await self.send(method, target, json.encode(document) if document else b"", **options))


def document_of(reply):
    return json.decode(reply.body.plain) if reply.body else None
