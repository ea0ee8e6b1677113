"""Three servers with a key in a token: who can sign, who leads, and which changes are refused."""

import asyncio
from dataclasses import dataclass
from types import SimpleNamespace

import pytest
import pytest_asyncio

from caserver.common.environment import InlineWorkers
from caserver.common.text.fields import Secret
from caserver.errors import CaserverError, InvalidConfig, ProviderUnavailable
from caserver.server.acl.permissions import Caller
from caserver.server.authority.key_reach import KeyReach
from caserver.server.config.snapshot_settings import SnapshotSettings
from caserver.server.daemon.assembly import Server
from caserver.server.internode.releases import Release
from caserver.server.node import frames
from caserver.server.operations.ca import (
    ChangeConfiguration,
    DistrustRoot,
    IssuedLeaf,
    MakeCSR,
    ReadCleanups,
    RotateRoot,
    SignLeaves,
)
from caserver.server.providers.builtin.factory import BuiltinFactory
from caserver.server.providers.pkcs11.jobs import Create
from caserver.server.state.stored.commands import IssueLeaves
from tests.testkit.builders.formats import parse_initial
from tests.testkit.doubles.fakes import FakeLog, ManualClock, SeededEntropy, settle
from tests.testkit.doubles.token import MemoryModule, MemoryToken
from tests.testkit.rigs.assembled import agent_settings, assembled
from tests.testkit.rigs.nodes import CLUSTER_ID, KEYRING, WithoutHandshakes, csr_for

MOVE = ChangeConfiguration(body=Secret('{"Provider": "pkcs11"}'), patch=True)


@dataclass
class Member:
    log: FakeLog
    module: MemoryModule
    server: Server

    @property
    def codes(self):
        return {each.code: each.reason for each in self.server.node.ready().degraded}


class Three(dict):
    """The servers by name; it is also the connection between them."""

    def __init__(self):
        super().__init__()
        self.clock, self.token, self.tasks = ManualClock(), MemoryToken(), []

    async def start(self, provider, *, unplugged=(), separate=()):
        first = FakeLog("n1")
        for seed, log in enumerate((first, first.elsewhere("n2"), first.elsewhere("n3"))):
            module, entropy = MemoryModule(MemoryToken() if log.node in separate else self.token), SeededEntropy(seed)
            module.problem = "unplugged" if log.node in unplugged else ""
            builtin = BuiltinFactory(self.clock, entropy, InlineWorkers())
            server = assembled(
                log,
                keyring=KEYRING,
                clock=self.clock,
                entropy=entropy,
                config=agent_settings(node_name=log.node),
                workers=WithoutHandshakes(),
                providers={"consul": builtin, "pkcs11": module.factory(self.clock, entropy, log.node)},
                initial=parse_initial(provider, {"cluster_id": CLUSTER_ID}),
                hop=SimpleNamespace(send=self.send),
            )
            self[log.node] = Member(log, module, server)
            self.tasks += [asyncio.ensure_future(server.background[name]()) for name in ("authority", "key watch")]
        await settle()

    async def send(self, node, frame, _deadline):
        try:
            return frames.encode_answer(await self[node].server.execute(*frames.decode_request(frame)))
        except CaserverError as exc:
            return frames.encode_answer(exc)

    @property
    def leader(self):
        return self["n1"].log.leadership.leader

    @property
    def state(self):
        return self["n1"].log.state

    async def ask(self, request):
        """Send a request as a client of n3 does; time passes while it waits."""
        answer = asyncio.ensure_future(self["n3"].server.node.leader.execute(Caller(), request))
        await settle()
        while not answer.done():
            await self.clock.advance(0.1)
        return answer.result()

    async def signs(self):
        return isinstance((await self.ask(SignLeaves((csr_for("web"),)))).results[0], IssuedLeaf)

    def unplug(self, *names):
        for name, each in self.items():
            each.module.problem = "unplugged" if name in names else ""


@pytest_asyncio.fixture
async def three():
    yield (found := Three())
    for task in found.tasks:
        task.cancel()
    await asyncio.gather(*found.tasks, return_exceptions=True)


async def test_a_follower_reports_its_device_until_it_is_back(three):
    await three.start("pkcs11")
    three.unplug("n2")
    await three.clock.advance(5)

    assert [each.codes.get("KeyUnreachable") for each in three.values()] == [None, "n2 cannot sign: unplugged", None]
    three.unplug()
    await three.clock.advance(5)
    assert ("KeyUnreachable" in three["n2"].codes, three.leader) == (False, "n1")


async def test_trials_sign_with_the_device_and_do_not_report_its_failure_again(three):
    await three.start("pkcs11")
    for names in ((), ("n1", "n2", "n3")):
        three.unplug(*names)
        await three.clock.advance(5)
        for member in three.values():
            ability = await member.server.authority.try_signing()
            assert (ability.faults, ability.unchecked, "KeyUnreachable" in member.codes) == ((), "", bool(names))


@pytest.mark.parametrize(("level", "kind"), [(3, "NotLeader"), (4, "DeviceBusy")])
async def test_a_busy_device_is_reported_by_an_error_that_every_server_retries(three, level, kind):
    await three.start("pkcs11")
    log, device = three["n1"].log, SimpleNamespace(check=lambda *_: asyncio.Event().wait())
    log.releases["n2"] = Release("0.3.0", level)
    providers = {"pkcs11": SimpleNamespace(shared=None, device=device)}
    reach = KeyReach(log, providers=providers, ask=None, transfer=None, may_lead=None, clock=three.clock)

    waiting = asyncio.ensure_future(reach.require_free_device())
    await three.clock.advance(2)
    await reach.close()

    assert waiting.exception().kind == kind


async def test_a_key_waits_for_the_first_backup_of_a_follower(three, tmp_path):
    await three.start("pkcs11")
    three["n2"].server.backup_schedule.configure(SnapshotSettings(tmp_path))  # it never runs

    await three.ask(DistrustRoot(root_id=""))
    await three.clock.advance(80)

    (held,) = (await three.ask(ReadCleanups())).cleanups
    assert (held.reason.startswith("n2 must first write"), len(three.token.made)) == (True, 2)


async def test_if_new_keys_do_not_replicate_the_plan_of_a_rotation_fails_and_that_of_distrust_warns(three):
    await three.start("pkcs11")
    for name in ("n2", "n3"):
        three[name].module.token = MemoryToken()
        three[name].module.token.made |= three.token.made

    rotation, distrust = [await three.ask(each(dry_run=True)) for each in (RotateRoot, DistrustRoot)]

    assert ("most servers could not sign:" in rotation.faults, distrust.faults) == (True, ())
    assert any("n2 cannot sign" in each for each in distrust.warnings)


async def test_an_idle_leader_hands_over_to_a_server_that_can_sign(three):
    await three.start("pkcs11")
    three.unplug("n2")
    await three.clock.advance(5)
    three.unplug("n1", "n2")

    await three.clock.advance(5)

    assert (three.leader, three["n1"].log.leadership.term) == ("n3", 2)


async def test_the_request_that_meets_the_fault_is_signed_by_the_next_leader(three):
    await three.start("pkcs11")
    three.unplug("n1")

    assert await three.signs()
    assert three.leader == "n2"


async def test_leadership_does_not_go_to_a_server_with_a_wrong_clock(three):
    await three.start("pkcs11")
    three["n2"].log.clock_offset = 600.0
    three.unplug("n1")

    assert await three.signs()
    assert three.leader == "n3"


async def test_a_change_goes_to_a_server_whose_device_is_back(three):
    await three.start("pkcs11")
    three.unplug(*three)
    await three.clock.advance(7)
    three.unplug("n1", "n3")
    three["n1"].log.link("n2", up=False)
    await three.clock.advance(4.5)  # n2 has tested its key, but n1 has not heard of it
    three["n1"].log.link("n2", up=True)

    await three.ask(RotateRoot())

    assert (three.leader, len(three.state.roots)) == ("n2", 2)


async def test_a_late_failure_of_the_former_key_moves_no_leader(three):
    await three.start("pkcs11")
    module, former, released = three["n1"].module, three.state.active_root.key_name.label, asyncio.Event()
    run = module.run

    async def late(jobs):
        module.run = run
        await released.wait()
        raise ProviderUnavailable(f"the token has no key {former}")

    module.run = late
    signing = asyncio.ensure_future(three.signs())
    await settle()
    await three.ask(RotateRoot())
    released.set()

    with pytest.raises(ProviderUnavailable, match=former):
        await signing
    assert (three.leader, "KeyUnreachable" in three["n1"].codes) == ("n1", False)


@pytest.mark.slow
async def test_a_first_start_with_a_token_for_each_server_does_not_fill_the_device(three):
    await three.start("pkcs11", separate=["n2", "n3"])

    await three.clock.advance(600)

    assert "most servers could not sign" in three["n1"].codes["CATrouble"]
    assert len(three.token.made) <= 1


@pytest.mark.parametrize(("request_", "lag", "warnings"), [(RotateRoot(), 3, 0), (DistrustRoot(root_id=""), 60, 2)])
async def test_a_new_key_may_reach_the_other_devices_late(three, request_, lag, warnings):
    await three.start("pkcs11")
    three["n2"].module.token = three["n3"].module.token = copy = MemoryToken()
    copy.made = dict(three.token.made)

    async def replicate():
        await three.clock.sleep(lag)
        copy.made = dict(three.token.made)

    three.tasks.append(asyncio.ensure_future(replicate()))
    plan = await three.ask(request_)

    assert (len(three.state.roots), sum("cannot sign" in each for each in plan.warnings)) == (2, warnings)


async def test_a_failed_leaf_names_the_server_once(three):
    await three.start("pkcs11")
    three.unplug("n2", "n3")
    await three.clock.advance(5)
    three.unplug(*three)

    with pytest.raises(ProviderUnavailable, match=r"^n1: unplugged$"):
        await three.signs()

    assert three["n1"].codes["KeyUnreachable"] == "n1 cannot sign: unplugged"


async def test_without_any_device_the_leader_stays_and_records_no_leaf(three):
    await three.start("pkcs11")
    three.unplug(*three)
    await three.clock.advance(5)
    term = three["n1"].log.leadership.term

    await three.clock.advance(60)
    with pytest.raises(ProviderUnavailable, match="cannot sign: unplugged"):
        await three.signs()

    assert (three["n1"].log.leadership.term, three["n1"].log.applied(IssueLeaves)) == (term, [])
    body = Secret('{"Provider": "consul", "ForceWithoutCrossSigning": true}')
    await three.ask(ChangeConfiguration(body=body, patch=True))
    assert await three.signs()
    assert not [each for each in three.values() if "KeyUnreachable" in each.codes]


async def test_a_new_cluster_begins_on_a_server_with_the_device(three):
    await three.start("pkcs11", unplugged=["n1"])

    assert (three.leader, await three.signs()) == ("n2", True)


async def test_a_successor_without_the_device_does_not_give_up_the_change(three):
    await three.start("consul")
    three.unplug("n2")

    def lose_leader(job):
        if isinstance(job, Create):
            three["n1"].log.link("n2", up=False)
            three["n2"].log.link("n1", up=False)
            three["n2"].log.become_leader()

    three["n1"].module._after = lose_leader

    await three.ask(MOVE)

    assert (three.leader, [three.state.active_root.key_name.label]) == ("n3", list(three.token.made))


async def test_plan_and_change_name_the_servers_that_cannot_sign(three):
    await three.start("consul", unplugged=["n2"])
    three["n1"].log.link("n3", up=False)

    plan = await three.ask(ChangeConfiguration(body=MOVE.body, patch=True, dry_run=True))

    assert plan.warnings == (await three.ask(MOVE)).warnings
    assert [each[:21] for each in plan.warnings] == ["n2 cannot sign: unplu", "n3 did not answer whe"]


async def test_a_token_of_each_server_is_refused_and_keeps_no_key(three):
    await three.start("consul")
    for name in ("n2", "n3"):
        three[name].module.token = MemoryToken()

    with pytest.raises(InvalidConfig, match=r"(?s)most servers could not sign.*n2 cannot.*n3 cannot.*same token"):
        await three.ask(MOVE)

    await three.clock.advance(120)
    assert (three.state.active_root.provider, three.token.made) == ("consul", {})


async def test_a_csr_whose_key_does_not_replicate_is_refused_and_keeps_no_key(three):
    await three.start("pkcs11")
    three["n2"].module.token = three["n3"].module.token = copy = MemoryToken()
    copy.made = dict(three.token.made)

    with pytest.raises(InvalidConfig, match="most servers could not sign"):
        await three.ask(MakeCSR())

    assert (bool(three.state.pending_key), three.token.made) == (False, copy.made)


async def test_servers_that_cannot_sign_today_do_not_prevent_a_rotation(three):
    await three.start("pkcs11")
    three.unplug("n2", "n3")
    await three.clock.advance(5)

    assert len((await three.ask(RotateRoot())).warnings) == 2


async def test_a_dry_run_finds_tokens_that_do_not_replicate_and_keeps_no_key(three):
    await three.start("consul", separate=["n2", "n3"])

    plan = await three.ask(ChangeConfiguration(body=MOVE.body, patch=True, dry_run=True))

    assert ("most servers could not sign" in " ".join(plan.faults), three.token.made) == (True, {})
