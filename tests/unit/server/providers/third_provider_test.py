"""A provider that the authority has never heard of works through its abilities alone."""

import json

import pytest

from caserver.errors import Conflict, InvalidConfig, ProviderRefused
from caserver.pki.keys import public_key_der
from caserver.server.acl.permissions import Caller
from caserver.server.ca_settings.configuration import parse_initial
from caserver.server.operations.ca import (
    DistrustRoot,
    Effect,
    IssuedLeaf,
    RenewIntermediate,
    RotateRoot,
    ServiceKey,
    SignForClients,
    UndoRotation,
)
from caserver.server.state.machine.codec import encode_state
from caserver.server.state.stored.custody import Keeper
from caserver.server.state.views.lifecycle import rotation_at
from tests.testkit.doubles.fakes import FakeLog, ManualClock, settle
from tests.testkit.doubles.key_device import PIN, DeviceSettings, KeyDevice
from tests.testkit.judges.faults import degraded
from tests.testkit.judges.leaks import leaks
from tests.testkit.keys import private_key
from tests.testkit.rigs.nodes import active, build_node, running
from tests.testkit.rigs.third_provider import CONFIG, accepted_by, providers, with_device

DAY = 24 * 3600


async def test_rotations_to_it_within_it_and_back_keep_every_proxy_working():
    async with with_device() as (node, _, first):
        second = active(node)
        assert await accepted_by(node, first, second)

        plan = await node.configure({**CONFIG, "Slot": "two"}, provider="device")
        assert plan.reason == "there is another root at the new Slot"
        assert plan.steps[0] == "Generate a root with an ec 256 key at two in Device."
        assert await accepted_by(node, first, second, active(node))

        await node.configure({"CSRMaxPerSecond": 0})
        assert len(node.state.roots) == 4
        assert await accepted_by(node, *node.state.roots)


async def test_it_signs_here_without_a_csr_and_without_the_device():
    async with with_device() as (node, device, _):
        uses, key = device.uses, ServiceKey("web", public_key_der(private_key("ec-256").public_key()), None, "")

        (leaf,) = (await node.execute(Caller(), SignForClients((key,)))).results

        assert isinstance(leaf, IssuedLeaf)
        assert (active(node).custody.signs_here, device.uses) == (True, uses)


async def test_the_cluster_never_acts_as_if_it_had_the_key_of_the_root():
    async with with_device(AutoRotate=True) as (node, _, _):
        root = active(node)
        assert rotation_at(node.state, 0) is None
        assert any("default issuer in Device" in each.action for each in node.authority.expiries)
        with pytest.raises(InvalidConfig, match="Slot: one has no other root"):
            await node.change(RotateRoot())

        await node.configure({})
        with pytest.raises(InvalidConfig, match="is not in this cluster"):
            await node.change(UndoRotation())
        plan = await node.execute(Caller(), DistrustRoot(root_id=root.id))

        assert "delete it at the provider device" in " ".join(plan.warnings)
        assert not node.state.root(root.id).custody.signs_here


@pytest.mark.slow
async def test_its_intermediate_is_renewed_on_request_and_in_time():
    async with with_device(IntermediateCertTTL="720h") as (node, _, _):
        chains, root = {active(node).intermediates[0]}, active(node)

        assert (await node.change(RenewIntermediate())).effect is Effect.RENEW
        chains.add(active(node).intermediates[0])
        await node.clock.advance(16 * DAY)
        chains.add(active(node).intermediates[0])

        assert (len(chains), active(node).id) == (3, root.id)
        assert await accepted_by(node, root)


async def test_a_renewal_for_a_key_that_the_cluster_lacks_is_refused():
    async with with_device() as (node, device, _):
        device.renews_with_new_key = True

        with pytest.raises(ProviderRefused, match="another key"):
            await node.change(RenewIntermediate())
        assert await accepted_by(node, active(node))


async def test_its_settings_are_checked_and_its_secret_is_sealed():
    async with with_device() as (node, _, _):
        with pytest.raises(InvalidConfig, match=r'(?s)Config.Slot: is missing.*did you mean "Slot"'):
            await node.configure({"Slott": "one"}, provider="device")
        shown = json.loads(node.state.configuration.stored.given)

        plan = await node.configure({**shown, "LeafCertTTL": "24h"}, provider="device")

        assert (plan.effect, [each.key for each in plan.changes]) == (Effect.STORE, ["LeafCertTTL"])
        assert not leaks(b"".join(encode_state(node.state)), PIN)


async def test_the_next_leader_signs_or_names_the_provider_that_it_lacks():
    async with with_device() as (node, device, first):
        pass

    async with running(build_node(node.log, clock=node.clock, providers=providers(device))) as successor:
        assert await accepted_by(successor, first, active(successor))
    async with running(build_node(node.log, clock=node.clock)) as stranger:
        await settle()
        assert 'unknown CA provider "device"' in degraded(stranger.authority)["CATrouble"]


class LaterSettings(DeviceSettings, frozen=True):
    level = 9


async def test_a_provider_of_a_later_level_is_refused():
    device = KeyDevice(ManualClock(), LaterSettings)
    async with running(build_node(FakeLog(), clock=device.clock, providers=providers(device))) as node:
        with pytest.raises(Conflict, match="level 9"):
            await node.configure(CONFIG, provider="device")

    initial = parse_initial("device", CONFIG, providers(device))
    async with running(build_node(FakeLog(), initial=initial, providers=providers(device))) as node:
        assert "level 9" in degraded(node.authority)["CATrouble"]
        assert node.state.configuration is None


@pytest.mark.parametrize(
    "ability", [{"leaf_key": Keeper.PROVIDER}, {"top_key": Keeper.STATE}, {"has_intermediate": False}]
)
async def test_a_provider_that_contradicts_its_abilities_is_refused(ability):
    device = KeyDevice(ManualClock(), type("Wrong", (DeviceSettings,), ability))
    async with running(build_node(FakeLog(), clock=device.clock, providers=providers(device))) as node:
        with pytest.raises(ProviderRefused, match="abilities"):
            await node.configure(CONFIG, provider="device")

        assert active(node).provider == "consul"


@pytest.mark.parametrize("name", ["pkcs11", "aws-pca"])
async def test_its_name_may_have_digits_and_hyphens(name):
    device = KeyDevice(ManualClock())
    known = {**providers(device), name: device}
    async with running(build_node(FakeLog(), clock=device.clock, providers=known)) as node:
        await node.configure(CONFIG, provider=name)

        assert await accepted_by(node, active(node))
