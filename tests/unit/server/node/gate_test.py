"""A follower catches up with the leader before it refuses a token."""

from __future__ import annotations

import asyncio
from typing import Any, cast

import pytest

from caserver.common.text.fields import Secret
from caserver.errors import NoLeader, PermissionDenied
from caserver.server.acl.permissions import OPERATOR_READ, Caller
from caserver.server.acl.refusals import Refusal
from caserver.server.node.gate import CATCH_UP, NodeGate
from caserver.server.operations.cluster import ReadAt, ReadIndex
from caserver.server.state.stored.acl import ACLMode, Token
from caserver.server.state.stored.commands import Initialize
from tests.testkit.builders.states import CLUSTER_ID, HMAC_KEY, NOW, stored
from tests.testkit.doubles.fakes import FakeLog, ManualClock, settle

CALLER = Caller(token=Secret("t"), source="n2 x")


class CatchingUpGate:
    """Gate that refuses until this server has caught up."""

    mode = ACLMode(enabled=True, default_allow=False)

    def __init__(self, log: FakeLog) -> None:
        self._log = log

    def refusal(self, caller: Caller, permission: object) -> PermissionDenied | None:
        return None if permission is None or self._log.state.index else PermissionDenied("ACL not found")

    def accessor(self, caller: Caller) -> str:
        return "a1"

    def token(self, caller: Caller) -> Token | None:
        return None

    def record(self, refusal: Refusal) -> None:
        pass


class ScriptedLeader:
    """Leader that answers with its index."""

    def __init__(self, answer: ReadAt | Exception) -> None:
        self.answer = answer
        self.requests: list[object] = []
        self.hang = False

    async def execute(self, caller: Caller, request: object) -> ReadAt:
        self.requests.append(request)
        if self.hang:
            await asyncio.Event().wait()
        if isinstance(self.answer, Exception):
            raise self.answer
        return self.answer


class Rig:
    def __init__(self, *, answer: ReadAt | Exception = ReadAt(1), down_deny: bool = False) -> None:  # noqa: B008
        self.leading, self.clock = FakeLog("n1"), ManualClock()
        self.log = self.leading.elsewhere("n2")
        self.leader = ScriptedLeader(answer)
        self.gate = NodeGate(
            cast("Any", CatchingUpGate(self.log)),
            self.log,
            cast("Any", self.leader),
            clock=self.clock,
            down_deny=down_deny,
        )

    def start(self, caller: Caller = CALLER) -> asyncio.Task[None]:
        return asyncio.ensure_future(self.gate.require(caller, OPERATOR_READ, operation="GET /x"))

    def catch_up(self) -> None:
        self.leading.commit(Initialize(NOW, CLUSTER_ID, stored(), HMAC_KEY))


async def test_an_unknown_token_waits_until_the_server_has_caught_up() -> None:
    rig = Rig()
    waiting = rig.start()
    await settle()
    assert not waiting.done()

    rig.catch_up()
    await waiting
    assert rig.leader.requests == [ReadIndex()]


@pytest.mark.parametrize("answer", [ReadAt(0), NoLeader()])
async def test_a_current_copy_refuses_at_once(answer: ReadAt | Exception) -> None:
    with pytest.raises(PermissionDenied):
        await Rig(answer=answer).start()


async def test_a_silent_leader_delays_a_refusal_only_briefly() -> None:
    rig = Rig()
    rig.leader.hang = True
    waiting = rig.start()
    await settle()
    assert not waiting.done()

    await rig.clock.advance(CATCH_UP)
    with pytest.raises(PermissionDenied):
        await waiting


async def test_a_request_without_a_token_does_not_ask_the_leader() -> None:
    rig = Rig()

    with pytest.raises(PermissionDenied):
        await rig.start(Caller())
    assert rig.leader.requests == []


async def test_the_leader_refuses_without_asking() -> None:
    rig = Rig()
    rig.log.become_leader()

    with pytest.raises(PermissionDenied):
        await rig.start()
    assert rig.leader.requests == []


async def test_without_a_leader_the_down_policy_decides() -> None:
    trusting, careful = Rig(), Rig(down_deny=True)
    for rig in (trusting, careful):
        rig.catch_up()
        await rig.start()
        rig.log.step_down()

    await trusting.start()
    with pytest.raises(PermissionDenied):
        await careful.start()
    await careful.gate.require(CALLER, None, operation="GET /open")


async def test_a_new_token_waits_for_the_end_of_an_election() -> None:
    rig = Rig()
    rig.log.step_down()
    waiting = rig.start()
    await settle()
    assert not waiting.done()

    rig.leading.become_leader()
    rig.catch_up()
    await waiting
