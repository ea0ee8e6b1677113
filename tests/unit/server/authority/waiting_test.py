"""A request that waits for a change of the CA is refused if its caller loses the permission meanwhile.

``operations_test.py`` tests the other waits, for every write.
"""

import asyncio
import json

import pytest
from msgspec.structs import replace

from caserver.common.environment import InlineWorkers
from caserver.common.text.fields import Secret
from caserver.errors import PermissionDenied
from caserver.server.acl.gate import DENIED, UNKNOWN_TOKEN, TokenHasher
from caserver.server.acl.permissions import MANAGEMENT_RULES, Caller
from caserver.server.acl.policy_text import parse_rules
from caserver.server.authority.ca_keys import CAKeys
from caserver.server.authority.initialization import Initialization
from caserver.server.authority.writes import Write
from caserver.server.keys.bundles import LeaderKeys
from caserver.server.keys.token_key import TokenKey
from caserver.server.operations import ca
from caserver.server.operations.cluster import CommitRestore
from caserver.server.providers.builtin.factory import BuiltinFactory
from caserver.server.state.stored.acl import MANAGEMENT_ID, ACLMode
from caserver.server.state.stored.commands import ACLInitialize, BeginChange, DeleteToken, RaiseLevel, SetToken
from caserver.server.state.stored.model import Stolen
from tests.testkit.builders.acl_states import MANAGEMENT, token
from tests.testkit.doubles.fakes import FakeLog, ManualClock, SeededEntropy, settle
from tests.testkit.rigs.nodes import KEYRING, active, initial_configuration, leading_node, operator_root

CALLER = Caller(Secret("0c1fa2f8-7f7c-4b3b-9b0c-1d8f8d4e2a57"))
MAY_DO_ALL = replace(MANAGEMENT, grants=parse_rules(MANAGEMENT_RULES))
WAITING = {  # name -> request, for the ID of a former root
    "configuration": lambda _: ca.ChangeConfiguration(body=Secret('{"Config": {"LeafCertTTL": "24h"}}'), patch=True),
    "install a chain": lambda _: ca.InstallChain(chain=""),
    "make a CSR": lambda _: ca.MakeCSR(),
    "discard the CSR": lambda _: ca.MakeCSR(discard=True),
    "rotate": lambda _: ca.RotateRoot(),
    "plan a rotation": lambda _: ca.RotateRoot(dry_run=True),
    "renew": lambda _: ca.RenewIntermediate(),
    "undo": lambda _: ca.UndoRotation(),
    "distrust the active root": lambda _: ca.DistrustRoot(),
    "distrust a former root": lambda root_id: ca.DistrustRoot(root_id=root_id),
    "withdraw": ca.WithdrawRoot,
    "shorten chains": ca.ShortenChains,
    "revoke": lambda _: ca.Revoke(Stolen("all")),
    "abandon a cleanup": ca.AbandonCleanup,
    "restore": lambda _: CommitRestore(0, ""),
}


@pytest.mark.quick(cases=5)
@pytest.mark.parametrize("name", WAITING)
async def test_a_waiting_request_is_refused_if_its_token_was_deleted(name):
    async with leading_node() as node:
        former, log, now = active(node).id, node.log, int(node.clock.now().timestamp())
        await node.change(ca.RotateRoot())
        log.hold(BeginChange)
        first = asyncio.ensure_future(node.change(ca.RotateRoot()))
        await settle()
        secret_hash = TokenHasher(TokenKey(KEYRING)).hash(node.state, CALLER.token)
        log.commit(ACLInitialize(now, ACLMode(enabled=True, default_allow=False), MAY_DO_ALL, None))
        log.commit(SetToken("create", now, token("a1", secret_hash=secret_hash, policies=(MANAGEMENT_ID,)), 0))
        second = asyncio.ensure_future(node.execute(CALLER, WAITING[name](former)))
        await settle()
        assert not second.done()

        log.commit(DeleteToken("delete", now, "a1"))
        log.release()
        index = (await first).index

        with pytest.raises(PermissionDenied, match=UNKNOWN_TOKEN):
            await second
        assert node.state.index == index


class SlowQuorum(FakeLog):
    """A log whose barriers wait for ``confirmed``."""

    def __init__(self):
        super().__init__()
        self.asked, self.confirmed = asyncio.Event(), asyncio.Event()

    async def barrier(self, **options):
        self.asked.set()
        await self.confirmed.wait()
        await super().barrier(**options)


class SlowWorkers(InlineWorkers):
    """The provider inspects the operator's root in a worker."""

    def __init__(self):
        self.asked, self.confirmed = asyncio.Event(), asyncio.Event()

    async def run(self, *arguments, **options):
        self.asked.set()
        await self.confirmed.wait()
        return await super().run(*arguments, **options)


class LosingWrite(Write):
    is_allowed = True

    def admit(self):
        if not self.is_allowed:
            raise PermissionDenied(DENIED)


@pytest.mark.parametrize("wait", ["barrier", "provider"])
async def test_a_waiting_request_does_not_initialize_the_ca_after_it_lost_its_permission(wait):
    """No token exists yet, but a reload of the settings may turn ACLs on."""
    log, workers, clock, entropy = SlowQuorum(), SlowWorkers(), ManualClock(), SeededEntropy(1)
    slow, quick = (log, workers) if wait == "barrier" else (workers, log)
    quick.confirmed.set()
    keys = CAKeys({"consul": BuiltinFactory(clock, entropy, workers)}, LeaderKeys(KEYRING))
    initialization = Initialization(log, keys=keys, clock=clock, entropy=entropy)
    request = ca.ChangeConfiguration(body=Secret(json.dumps({"Provider": "consul", "Config": operator_root("ec-256")})))
    write = LosingWrite(Caller(None, "n1", "r1"), request, log=log, gate=None, clock=clock)

    waiting = asyncio.ensure_future(initialization.from_request(write, request, initial_configuration()))
    await slow.asked.wait()
    write.is_allowed = False
    slow.confirmed.set()

    with pytest.raises(PermissionDenied):
        await waiting
    assert [type(command) for command, _ in log.entries] == ([] if wait == "barrier" else [RaiseLevel])
