"""After a trial, the server of the client repeats the request. That survives a lost answer and a new leader."""

import asyncio
from types import SimpleNamespace

import pytest

from caserver.common.text.fields import Secret
from caserver.errors import TrialEnded
from caserver.server.acl.permissions import Caller
from caserver.server.api.consent import while_awaited
from caserver.server.operations.grants import ChangeKeyGrant, Names
from caserver.server.operations.post_quantum import Consent
from caserver.server.state.stored.commands import SetTrial
from tests.features.post_quantum.rig import able_fleet, to_mldsa
from tests.testkit.api.acl_world import MASTER

CALLER = Caller(Secret(MASTER), request_id="a" * 32)
REQUEST = ChangeKeyGrant("web", Names(), None, key_type="mldsa-65", consent=Consent(unchecked=True))


async def outcome(fleet, work):
    task = asyncio.ensure_future(work)
    while not (await asyncio.wait([task], timeout=0.002))[0]:
        if fleet.state.trial:
            await fleet.world.clock.advance(0.5)
    return task.result()


async def after_trial(fleet):
    await to_mldsa(fleet)
    with pytest.raises(TrialEnded):
        await outcome(fleet, fleet.world.node.leader.execute(CALLER, REQUEST))


def trials(fleet):
    return sum(isinstance(each, SetTrial) and each.is_open for each, _ in fleet.world.leader_log.entries)


async def test_a_retry_that_overlaps_the_repetition_does_not_deny_the_change():
    async with able_fleet() as fleet:
        await after_trial(fleet)
        before, execute = trials(fleet), fleet.world.node.leader.execute

        answers = await outcome(fleet, asyncio.gather(execute(CALLER, REQUEST), execute(CALLER, REQUEST)))

        assert [each.key_type for each in answers] == ["mldsa-65", "mldsa-65"]
        assert trials(fleet) == before


@pytest.mark.parametrize(("request_id", "seconds"), [("b" * 32, 0), (CALLER.request_id, 11)], ids=["other", "late"])
async def test_a_result_serves_neither_another_request_nor_a_late_one(request_id, seconds):
    async with able_fleet() as fleet:
        await after_trial(fleet)
        await fleet.world.clock.advance(seconds)

        with pytest.raises(TrialEnded):
            await outcome(fleet, fleet.world.node.leader.execute(Caller(CALLER.token, "", request_id), REQUEST))


async def test_the_trial_of_a_new_leader_leads_to_the_change():
    errors = [TrialEnded("at the first leader"), TrialEnded("at the second leader")]

    async def execute(_caller, _request):
        if errors:
            raise errors.pop(0)
        return "changed"

    node, call = SimpleNamespace(leader=SimpleNamespace(execute=execute)), SimpleNamespace(has_client=lambda: True)

    assert await while_awaited(node, call, CALLER, REQUEST) == "changed"
