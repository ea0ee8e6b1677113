import asyncio
import gc
import sys
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from caserver.common.text.fields import Secret
from caserver.errors import (
    CaserverError,
    CommitFailed,
    CommitUnknown,
    Conflict,
    NoLeader,
    NotInitialized,
    NotLeader,
    ProviderUnavailable,
    RateLimited,
    Unavailable,
)
from caserver.server.acl.permissions import Caller
from caserver.server.node.frames import decode_request, encode_answer
from caserver.server.node.to_leader import HELD_BYTES_MAX, HELD_MAX, LeaderClient, SlowLeader
from caserver.server.operations.ca import (
    ChangeConfiguration,
    Effect,
    LeavesSigned,
    Plan,
    ReadCertificates,
    SignForClients,
    SignLeaves,
)
from caserver.server.operations.cluster import ReadAt, ReadIndex
from caserver.server.operations.pods import SignForPods
from caserver.server.operations.request import Answer, Failure, Request
from tests.testkit.doubles.fakes import FakeLog, ManualClock, SeededEntropy, settle

SIGN = SignLeaves(csrs=("pem",))
CHANGE = ChangeConfiguration(body=Secret("{}"))
CALLER = Caller(token=Secret("t"), source="n1 10.0.0.1:5")
SIGNED = LeavesSigned(())
CHANGED = Plan(Effect.STORE, 9, index=9)

Step = Answer | CaserverError | Callable[[], Awaitable[Answer]]


class Script:
    """Answers calls in order and repeats the last answer; records the calls."""

    def __init__(self, *steps: Step) -> None:
        self._steps = list(steps)
        self.seen: list[tuple[Caller, Request[Any]]] = []

    async def __call__(self, caller: Caller, request: Request[Any]) -> Answer:
        self.seen.append((caller, request))
        step = self._steps.pop(0) if len(self._steps) > 1 else self._steps[0]
        if isinstance(step, CaserverError):
            raise step
        return await step() if callable(step) else step


class ScriptedHop:
    """Connection to a scripted server; ``broken`` are errors of the connection itself."""

    def __init__(self, script: Script, broken: list[CaserverError] | None = None) -> None:
        self._script = script
        self._broken = broken or []
        self.nodes: list[str] = []

    async def send(self, node: str, frame: bytes, deadline: float) -> bytes:
        self.nodes.append(node)
        if self._broken:
            raise self._broken.pop(0)
        try:
            return encode_answer(await self._script(*decode_request(frame)))
        except CaserverError as exc:
            return encode_answer(exc)


class Node:
    """A LeaderClient with everything around it scripted."""

    def __init__(
        self,
        *,
        local: Script | None = None,
        remote: Script | None = None,
        broken: list[CaserverError] | None = None,
        held_max: int = HELD_MAX,
        held_bytes_max: int = HELD_BYTES_MAX,
    ) -> None:
        self.clock = ManualClock()
        self.other = FakeLog("n2", leader=remote is not None)
        self.log = self.other.elsewhere("n1")
        if remote is None:
            self.log.become_leader()
        self.local = local or Script(SIGNED)
        self.hop = ScriptedHop(remote or Script(SIGNED), broken)
        self.leader = LeaderClient(
            self.log,
            execute=self.local,
            hop=self.hop,
            clock=self.clock,
            entropy=SeededEntropy(),
            hold_timeout=7.0,
            held_max=held_max,
            held_bytes_max=held_bytes_max,
        )


async def outcome(node: Node, request: Request[Any], *, seconds: float = 8.0) -> Answer | CaserverError:
    task = asyncio.ensure_future(node.leader.execute(CALLER, request))
    passed = 0.0
    while not task.done() and passed < seconds:
        await node.clock.advance(0.25)
        passed += 0.25
    assert task.done(), "the call is still held"
    error = task.exception()
    assert error is None or isinstance(error, CaserverError)
    return error or task.result()


async def test_a_server_that_does_not_answer_is_not_waited_for() -> None:
    async def silence() -> Answer:
        return await asyncio.Future[Answer]()

    node = Node(remote=Script(silence))
    asked = asyncio.ensure_future(node.leader.ask("n3", CALLER, ReadCertificates()))
    await node.clock.advance(1.1)

    with pytest.raises(Unavailable, match="n3 did not answer"):
        await asked


@pytest.mark.parametrize("sign", [SIGN, SignForClients(()), SignForPods(())], ids=["CSRs", "clients", "pods"])
@pytest.mark.parametrize("here", [True, False])
async def test_late_leaves_are_dropped(here: bool, sign: Request[Any]) -> None:
    late = LeavesSigned((Failure(kind="Unavailable", detail="late"),))

    async def paused() -> Answer:
        node.clock.jump(5.1)  # the process that signed stood still between the signature and the answer
        return late

    script = Script(paused, SIGNED)
    node = Node(local=script) if here else Node(remote=script)

    assert await outcome(node, sign) == SIGNED
    assert len(script.seen) == 2
    assert {caller.request_id for caller, _ in script.seen} == {""}


def slow_leader(*, here: bool = False, error: CaserverError | None = None, meanwhile=lambda _node: None):
    """Return a server whose leader needs just too long for each answer, and the script of that leader."""

    async def late() -> Answer:
        await node.clock.sleep(5.1)
        meanwhile(node)
        if error:
            raise error
        return SIGNED

    script = Script(late)
    node = Node(local=script) if here else Node(remote=script)
    return node, script


@pytest.mark.parametrize("error", [None, CommitUnknown("n2 did not answer"), Unavailable("the signature was dropped")])
@pytest.mark.parametrize("here", [True, False])
async def test_a_leader_that_is_late_again_is_overloaded_and_gets_no_retry(here, error) -> None:
    node, script = slow_leader(here=here, error=error)
    await outcome(node, SIGN, seconds=11)
    script.seen.clear()

    refusal = await outcome(node, SIGN)

    assert (type(refusal), refusal.retry_after, len(script.seen)) == (SlowLeader, 5, 1)


async def test_a_single_stall_is_no_overload_however_many_leaves_it_delays() -> None:
    async def stalled() -> Answer:
        await node.clock.sleep(5.1)
        return SIGNED

    node = Node(remote=Script(stalled, stalled, SIGNED, SIGNED, stalled, SIGNED))
    other = asyncio.ensure_future(node.leader.execute(CALLER, SIGN))

    assert await outcome(node, SIGN) == SIGNED
    await node.clock.advance(31)
    assert (await other, await outcome(node, SIGN)) == (SIGNED, SIGNED)


async def test_a_late_provider_is_no_overload() -> None:
    node, _ = slow_leader(error=ProviderUnavailable("Vault did not answer"))

    assert [type(await outcome(node, SIGN)) for _ in range(2)] == [ProviderUnavailable] * 2


async def test_late_leaves_are_no_overload_while_the_leader_changes() -> None:
    node, _ = slow_leader(here=True, meanwhile=lambda node: node.log.become_leader())

    assert isinstance(await outcome(node, SIGN, seconds=11), NoLeader)


async def test_late_leaves_are_no_overload_while_raft_is_frozen() -> None:
    node, _ = slow_leader(here=True)
    node.log.seen_at = node.clock.monotonic()

    assert isinstance(await outcome(node, SIGN, seconds=11), NoLeader)


async def test_a_change_may_take_longer_than_a_signature() -> None:
    async def slow() -> Answer:
        node.clock.jump(30.0)
        return CHANGED

    node = Node(local=Script(slow))

    assert await outcome(node, CHANGE) == CHANGED


async def test_the_leader_executes_requests_itself() -> None:
    node = Node(local=Script(SIGNED))

    assert await node.leader.execute(CALLER, SIGN) == SIGNED
    assert node.hop.nodes == []


async def test_a_follower_forwards_token_and_request_id() -> None:
    remote = Script(CHANGED)
    node = Node(remote=remote)

    assert await node.leader.execute(CALLER, CHANGE) == CHANGED
    caller, request = remote.seen[0]
    assert (node.hop.nodes, request, caller.token, caller.source) == (["n2"], CHANGE, CALLER.token, CALLER.source)
    assert len(caller.request_id) == 32


async def test_a_given_request_id_is_kept() -> None:
    remote = Script(CHANGED)
    node = Node(remote=remote)
    await node.leader.execute(Caller(request_id="abc"), CHANGE)

    assert remote.seen[0][0].request_id == "abc"


@pytest.mark.parametrize(
    "error", [Conflict("x"), RateLimited("Rate limit reached, try again later"), CaserverError("internal error")]
)
async def test_a_refusal_reaches_the_caller_at_once(error: CaserverError) -> None:
    node = Node(remote=Script(error))

    assert type(await outcome(node, SIGN, seconds=0.25)) is type(error)


async def test_a_request_waits_for_the_next_leader() -> None:
    node = Node(local=Script(SIGNED))
    node.log.step_down()
    task = asyncio.ensure_future(node.leader.execute(CALLER, SIGN))
    await node.clock.advance(3.0)

    assert not task.done()
    node.log.become_leader()
    await settle()
    assert task.result() == SIGNED


async def test_a_request_fails_after_seven_seconds_without_a_leader() -> None:
    node = Node()
    node.log.step_down()

    assert isinstance(await outcome(node, SIGN), NoLeader)
    assert node.clock.monotonic() <= 7.5


@pytest.mark.parametrize(
    "first", [NotLeader("moved"), CommitFailed("lost"), NotInitialized("soon"), CommitUnknown("?")]
)
async def test_errors_of_a_failover_are_retried_with_the_same_request_id(first: CaserverError) -> None:
    remote = Script(first, first, SIGNED)
    node = Node(remote=remote)

    assert await outcome(node, SIGN) == SIGNED
    assert len({caller.request_id for caller, _ in remote.seen}) == 1


@pytest.mark.parametrize("last", [NotInitialized("no root"), CommitFailed("lost")])
async def test_a_persistent_error_is_reported(last: CaserverError) -> None:
    node = Node(local=Script(last))

    assert type(await outcome(node, SIGN)) is type(last)


async def test_an_unreachable_leader_is_retried() -> None:
    node = Node(remote=Script(SIGNED), broken=[NotLeader("n2 cannot be reached")] * 3)

    assert await outcome(node, SIGN) == SIGNED
    assert node.hop.nodes == ["n2"] * 4


async def test_a_change_with_a_lost_answer_is_retried() -> None:
    remote = Script(CHANGED)
    node = Node(remote=remote, broken=[CommitUnknown("n2 did not answer")])

    assert await outcome(node, CHANGE) == CHANGED
    assert len(remote.seen) == 1


async def test_a_change_with_an_unknown_outcome_is_reported_as_unknown() -> None:
    node = Node(remote=Script(NotLeader("moved")), broken=[CommitUnknown("n2 did not answer")])

    assert isinstance(await outcome(node, CHANGE), CommitUnknown)


async def test_a_refused_retry_does_not_hide_an_unknown_outcome() -> None:
    node = Node(remote=Script(Conflict("the configuration is at index 9")), broken=[CommitUnknown("n2 did not answer")])

    assert isinstance(await outcome(node, CHANGE), CommitUnknown)


async def test_a_failed_compare_and_set_settles_an_unknown_outcome() -> None:
    """The leader refuses only if no earlier attempt succeeded or still can."""
    lost = Conflict("the configuration is at index 9, not 7")
    node = Node(remote=Script(lost), broken=[CommitUnknown("n2 did not answer")])

    answer = await outcome(node, ChangeConfiguration(Secret("{}"), cas=7))

    assert isinstance(answer, Conflict)
    assert answer.detail == lost.detail


async def test_signing_with_an_unknown_outcome_ends_as_no_leader() -> None:
    node = Node(local=Script(CommitUnknown("?")))

    assert isinstance(await outcome(node, SIGN), NoLeader)


async def test_an_election_ends_the_wait_for_a_silent_leader() -> None:
    silence = asyncio.Event()

    async def never() -> Answer:
        await silence.wait()
        return SIGNED

    node = Node(local=Script(SIGNED), remote=Script(never))
    task = asyncio.ensure_future(node.leader.execute(CALLER, SIGN))
    await settle()

    assert not task.done()
    node.log.become_leader()
    await node.clock.advance(1.0)
    assert task.result() == SIGNED


async def test_the_number_of_held_requests_is_limited() -> None:
    node = Node(held_max=2)
    node.log.step_down()
    tasks = [asyncio.ensure_future(node.leader.execute(CALLER, SIGN)) for _ in range(3)]
    await settle()

    assert [task.done() for task in tasks] == [False, False, True]
    assert isinstance(tasks[2].exception(), Unavailable)
    node.log.become_leader()
    assert await asyncio.gather(*tasks[:2]) == [SIGNED, SIGNED]
    assert await node.leader.execute(CALLER, SIGN) == SIGNED


async def test_the_size_of_held_requests_is_limited() -> None:
    node = Node(held_bytes_max=200)
    node.log.step_down()

    with pytest.raises(Unavailable, match="too many requests"):
        await node.leader.execute(CALLER, SignLeaves(csrs=("x" * 200,)))


async def test_an_answer_of_the_wrong_type_is_a_bug() -> None:
    node = Node(local=Script(ReadAt(5)))

    with pytest.raises(TypeError, match="SignLeaves was answered by ReadAt"):
        await node.leader.execute(CALLER, SIGN)


async def test_concurrent_reads_share_a_round() -> None:
    gate = asyncio.Event()

    async def slow() -> Answer:
        await gate.wait()
        return ReadAt(5)

    remote = Script(slow, ReadAt(6))
    node = Node(remote=remote)
    first = [asyncio.ensure_future(node.leader.execute(CALLER, ReadIndex())) for _ in range(5)]
    await settle()
    later = [asyncio.ensure_future(node.leader.execute(CALLER, ReadIndex())) for _ in range(5)]
    await settle()
    gate.set()

    assert await asyncio.gather(*first) == [ReadAt(5)] * 5
    assert await asyncio.gather(*later) == [ReadAt(6)] * 5
    assert len(remote.seen) == 2


async def test_a_consistent_read_does_not_share_with_a_plain_one() -> None:
    remote = Script(ReadAt(5))
    node = Node(remote=remote)
    await asyncio.gather(
        node.leader.execute(CALLER, ReadIndex()), node.leader.execute(CALLER, ReadIndex(consistent=True))
    )

    assert [request for _, request in remote.seen] == [ReadIndex(), ReadIndex(consistent=True)]


async def test_a_cancelled_read_does_not_cancel_others() -> None:
    gate = asyncio.Event()

    async def slow() -> Answer:
        await gate.wait()
        return ReadAt(5)

    node = Node(remote=Script(slow))
    first, second = (asyncio.ensure_future(node.leader.execute(CALLER, ReadIndex())) for _ in range(2))
    await settle()
    first.cancel()
    await settle()
    gate.set()

    assert await second == ReadAt(5)


async def test_failed_attempts_do_not_keep_the_request_in_memory() -> None:
    """It can contain secrets, and full garbage collections are rare."""
    node, request = Node(remote=Script(NotLeader("no"))), SignLeaves(csrs=("secret",))
    references = sys.getrefcount(request)
    gc.disable()
    try:
        assert isinstance(await outcome(node, request), NoLeader)
        await settle()
        assert sys.getrefcount(request) == references
    finally:
        gc.enable()


async def test_an_outcome_stays_unknown_if_the_request_cannot_be_held() -> None:
    node = Node(remote=Script(CommitUnknown("the leader was lost")), held_max=0)

    assert type(await outcome(node, CHANGE)) is CommitUnknown
    assert type(await outcome(node, SIGN)) is Unavailable
