"""A warning that a new cluster does not get appears as soon as the state supports it."""

import pytest
from msgspec.structs import replace

from caserver.common.note_codes import NoteCode
from caserver.server.authority.rotation.returning_root import return_warnings
from caserver.server.authority.rotation.revocation_plan import other_ways
from caserver.server.state.machine.expiry import unexpired
from caserver.server.state.machine.ledger import record
from caserver.server.state.stored.model import Stolen
from tests.testkit.cli import at_fleet

pytestmark = pytest.mark.asyncio
fleet, run = at_fleet.fleet, at_fleet.run


async def test_revoke_asks_for_new_keys_only_if_the_servers_cannot_refuse_the_copied_one(fleet):
    for name in ("web-1", "web-2", "web-3"):
        await fleet.agent(name)
    state = fleet.state
    (root,) = state.roots
    in_vault = replace(state, roots=(replace(root, sealed_key=None, backend=(("mount", "root"),)),))
    batch = next(iter(unexpired(state.ledger, 0)))
    full = replace(state, ledger=record(replace(state.ledger, leaves_max=3), batch)[0])

    assert other_ways(state, Stolen("service", "web")) == other_ways(in_vault, Stolen("service", "db")) == []
    for changed, cause in ((in_vault, "Vault"), (full, "full")):
        (warning,) = other_ways(changed, Stolen("service", "web"))
        assert (warning.code, cause in warning) == (NoteCode.OWN_CSR_NEEDS_NEW_KEY, True)


async def test_a_new_subject_names_only_the_hosts_with_an_agent_that_follows_late(fleet, run):
    await fleet.agent("new")
    await fleet.host("old")

    text = await run("config set -dry-run LeafDNSNames={service}.mesh LeafCommonName={service}.mesh")

    assert "Warning: agents before release 0.3.0 follow only at their next renewal; upgrade them on old\n" in text
    assert "0.3.0" not in await run("config set -dry-run LeafCertTTL=48h")


async def test_a_returning_root_names_only_the_hosts_with_an_agent_that_refuses_it(fleet):
    await fleet.agent("new")
    (root,) = fleet.state.roots
    await fleet.revoke({"all": ""})
    assert len(return_warnings(fleet.state, root.pem, ())) == 1

    await fleet.host("old")

    assert "upgrade them on old," in return_warnings(fleet.state, root.pem, ())[1]
