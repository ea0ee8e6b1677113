"""The rules of ``authority.writes``, for every operation. Its declaration alone decides which rules apply."""

import asyncio

import pytest
from msgspec.structs import asdict

from caserver.errors import NotLeader, PermissionDenied
from caserver.server.keys.sealed_values import Verifier
from caserver.server.operations.acl import OfferACLMode
from caserver.server.operations.ca import IssuedLeaf, Plan
from caserver.server.operations.request import STEP_TIMEOUT, Writes, operation
from caserver.server.operations.revocation import HoldersDismissed
from caserver.server.operations.table import OPERATIONS
from caserver.server.state.machine.apply import apply
from caserver.server.state.machine.sealing import sealed_values
from caserver.server.state.stored.commands import DeleteToken, IssueHeldLeaves, IssueLeaves
from caserver.server.state.stored.results import Refused
from tests.testkit.doubles.fakes import settle
from tests.testkit.rigs.nodes import KEYRING
from tests.unit.server.authority.examples import COLLEAGUE, EXAMPLES, NOW, OPERATOR, Servers, secret_of, states

REQUEST_ID = "the request"
BY_NAME = {each.__name__: each for each in OPERATIONS}
# Members of an answer that describe the work of one attempt, or the state at its end. A repetition need not repeat them.
OF_ONE_ATTEMPT = {
    "steps",
    "warnings",
    "effects",
    (HoldersDismissed, "holders"),
    *((Plan, each) for each in ("reason", "changes", "permissions", "modify_index")),
}


def declaration(name):
    return OPERATIONS[BY_NAME[name.partition(" ")[0]]]


def names(condition):
    return pytest.mark.parametrize("name", [each for each in EXAMPLES if condition(declaration(each))])


every_write = names(lambda row: row.is_write)


class Scene:
    """The servers right before the request of an example."""

    @classmethod
    async def of(cls, name):
        scene, full = cls(), (await states()).full
        scene.example = EXAMPLES[name](full)
        scene.servers = Servers(scene.example.state(full))
        scene.log = scene.servers.log
        for each in scene.example.setup:
            await scene.servers.ask(each)
        for each in scene.example.earlier:
            await scene.servers.ask(each, request_id=REQUEST_ID)
        scene.log.tripwire.steps.clear()
        return scene

    async def ask(self):
        return await self.servers.ask(self.example.request, self.example.secret, REQUEST_ID)

    def end_lease(self):
        for each in self.log.views:
            each.fresh_until = 0.0

    def end_credential(self):
        """Delete the caller's token, or whatever else lets it write; return the facts after that."""
        if self.example.request.operation.permission is None:
            self.log.commit(self.example.ends_credential)
        else:
            self.log.commit(DeleteToken("end", NOW, OPERATOR))
        self.facts_at_end = self.servers.facts

    @property
    def waits(self):
        """The waits of the request up to its first proposal. A command that is proposed cannot be taken back."""
        steps = self.log.tripwire.steps
        return steps[: next((at for at, each in enumerate(steps) if each.startswith("propose")), len(steps))]


def outcome(answer):
    return {
        name: value
        for name, value in asdict(answer).items()
        if name not in OF_ONE_ATTEMPT and (type(answer), name) not in OF_ONE_ATTEMPT
    }


async def test_every_operation_has_an_example():
    full = (await states()).full
    found = {name: type(build(full).request) for name, build in EXAMPLES.items()}

    assert set(found.values()) == set(OPERATIONS)
    assert all(name.partition(" ")[0] == request.__name__ for name, request in found.items())


def test_a_declaration_must_say_whether_the_operation_writes():
    with pytest.raises(TypeError, match="writes"):
        operation(None, STEP_TIMEOUT)


@names(lambda row: row.writes is Writes.NOTHING)
async def test_a_read_changes_nothing(name):
    scene = await Scene.of(name)
    before = scene.servers.facts, scene.log.entries

    await scene.ask()

    assert (scene.servers.facts, scene.log.entries) == before


@names(lambda row: row.writes is Writes.LEDGER)
async def test_an_operation_that_signs_leaves_only_records_them(name):
    scene = await Scene.of(name)

    (leaf,) = (await scene.ask()).results

    assert isinstance(leaf, IssuedLeaf), leaf
    # The ledger names no holder for a pod.
    recorded = IssueLeaves if name == "SignForPods" else IssueHeldLeaves
    assert {type(command) for command, _ in scene.log.entries} == {recorded}


@every_write
async def test_a_write_changes_something_and_records_its_request_id_as_declared(name):
    scene = await Scene.of(name)
    before = scene.servers.facts

    await scene.ask()

    assert scene.servers.facts != before
    assert (REQUEST_ID in scene.log.state.requests) == (declaration(name).writes is not Writes.IDEMPOTENT)


@every_write
async def test_every_secret_of_a_write_opens_for_the_purpose_of_its_row(name):
    """Otherwise no backup could be restored, and the cluster secret could not be changed."""
    scene = await Scene.of(name)

    await scene.ask()

    values = sealed_values(scene.log.state)
    assert values
    for each in values.items():
        Verifier(KEYRING).verify(*each)


@names(lambda row: row.is_write and row.writes is not Writes.IDEMPOTENT)
async def test_apply_refuses_a_command_that_is_proposed_twice(name):
    """A retry can reach the log while the first attempt is still under way."""
    scene = await Scene.of(name)

    await scene.ask()

    own = [command for command, _ in scene.log.entries if getattr(command, "request_id", "") == REQUEST_ID]
    assert own
    assert [each for each in own if not isinstance(apply(scene.log.state, each)[1], Refused)] == []


@every_write
@pytest.mark.parametrize("at", ["the same leader", "a new leader", "a new leader that lags"])
async def test_a_repetition_gets_the_first_answer_and_has_no_second_effect(name, at):
    scene = await Scene.of(name)
    earlier_state = scene.log.state
    first = await scene.ask()
    if at != "the same leader":
        successor = scene.log.views[1]
        successor.become_leader()
    if at == "a new leader that lags":
        successor.stale = earlier_state
        scene.end_lease()
    facts, entries = scene.servers.facts, scene.log.entries

    again = await scene.ask()

    assert outcome(again) == outcome(first)
    assert scene.servers.facts == facts
    if declaration(name).writes is not Writes.IDEMPOTENT:  # the leader has found the record, not only ``apply``
        assert scene.log.entries == entries


@names(lambda row: row.is_write and row is not OfferACLMode.operation)  # only servers send it, with no token
async def test_a_write_is_refused_if_its_credential_ends_during_any_wait(name):
    trial = await Scene.of(name)
    trial.end_lease()
    await trial.ask()
    assert "barrier" in trial.waits

    for number, wait in enumerate(trial.waits, start=1):
        scene = await Scene.of(name)
        scene.end_lease()
        scene.log.tripwire.arm(number, scene.end_credential)

        with pytest.raises(PermissionDenied):
            await scene.ask()
        assert scene.servers.facts == scene.facts_at_end, wait


@names(lambda row: row.is_write and row.permission is not None)
async def test_a_write_is_refused_if_its_token_is_deleted_while_it_waits_for_its_turn(name):
    scene = await Scene.of(name)
    scene.log.hold()
    request_id = REQUEST_ID if scene.example.earlier else "of the colleague"
    colleague = asyncio.ensure_future(scene.servers.ask(scene.example.request, secret_of(COLLEAGUE), request_id))
    await settle()
    waiting = asyncio.ensure_future(scene.ask())
    await settle()
    takes_turns = not waiting.done() and scene.log.held == 1 and not scene.example.earlier

    scene.end_credential()
    scene.log.release()
    _, result = await asyncio.gather(colleague, waiting, return_exceptions=True)

    if takes_turns:
        assert isinstance(result, PermissionDenied)
        assert REQUEST_ID not in scene.log.state.requests


@every_write
@pytest.mark.parametrize("is_stale", [False, True])
async def test_a_deposed_leader_neither_answers_nor_refuses_nor_proposes(name, is_stale):
    scene = await Scene.of(name)
    scene.log.unproven = True  # it has not heard of its successor yet
    scene.log.stale = scene.example.state((await states()).bare) if is_stale else None
    scene.end_lease()
    facts, entries = scene.servers.facts, scene.log.entries

    with pytest.raises(NotLeader):
        await scene.ask()

    assert (scene.servers.facts, scene.log.entries) == (facts, entries)


@every_write
async def test_a_lagging_leader_decides_like_one_that_is_up_to_date(name):
    current, lagging = await Scene.of(name), await Scene.of(name)
    lagging.example = current.example  # a signature in it may be random
    lagging.log.stale = lagging.example.state((await states()).bare)
    lagging.end_lease()

    assert await lagging.ask() == await current.ask()


@names(lambda row: row.writes is Writes.LOGIN)
async def test_a_login_needs_no_barrier_during_the_lease(name):
    scene = await Scene.of(name)

    await scene.ask()

    assert scene.waits == []
