"""KeyLabel may name a key that the cluster has made, but none that it destroys."""

import pytest
from msgspec.structs import replace

from caserver.errors import InvalidConfig
from caserver.server.acl.permissions import Caller
from caserver.server.operations.ca import MakeCSR
from caserver.server.state.machine.restore_apply import restored_state
from caserver.server.state.stored.commands import AbortChange, ActivateRoot, BeginChange, RaiseLevel
from caserver.server.state.stored.model import KeyName
from tests.testkit.builders.formats import parse_initial
from tests.testkit.builders.states import NOW, applied, device_root, initialized, stored
from tests.testkit.doubles.fakes import FakeLog, ManualClock
from tests.testkit.doubles.token import MemoryModule, MemoryToken
from tests.testkit.rigs.nodes import build_node, running


async def test_the_key_of_a_discarded_csr_cannot_be_adopted_before_its_cleanup():
    clock, token = ManualClock(), MemoryToken()
    providers = {"pkcs11": MemoryModule(token).factory(clock)}
    async with running(
        build_node(FakeLog(), clock=clock, initial=parse_initial("pkcs11", {}), providers=providers)
    ) as node:
        await node.execute(Caller(), MakeCSR())
        label = node.state.pending_key.key_name.label
        await node.execute(Caller(), MakeCSR(discard=True))
        assert label in token.made

        with pytest.raises(InvalidConfig, match=f"KeyLabel.*{label}.* is being destroyed.*another key"):
            await node.configure({"KeyLabel": label}, provider="pkcs11")


def test_a_restore_activates_no_adopted_key_that_is_destroyed():
    def begun(state, name):
        wanted = replace(stored(), provider="pkcs11", key_name=name)
        return applied(state, BeginChange(f"to {state.index}", NOW, state.configuration_index, state.ca_epoch, wanted))

    first = applied(initialized(), RaiseLevel(NOW, 3))
    adopted = KeyName("pkcs11", "key")
    snapshot = begun(first, adopted)
    snapshot = applied(
        snapshot, ActivateRoot(snapshot.change.request_id, NOW, first.ca_epoch, device_root("1b:1b", adopted), None)
    )
    state = begun(first, replace(adopted, made=True))
    state = applied(state, AbortChange(state.change.request_id, NOW, "failed", "", None))

    assert restored_state(state, snapshot, NOW).active_root.id == first.active_root.id
