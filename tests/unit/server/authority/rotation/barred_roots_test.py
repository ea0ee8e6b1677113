"""No barred root comes back through a provider that changes after the plan, or after many withdrawals."""

import asyncio

import pytest
from msgspec.structs import replace

from caserver.common.environment import epoch_seconds
from caserver.errors import InvalidArchive, InvalidConfig
from caserver.server.acl.permissions import Caller
from caserver.server.api.documents.ca import Roots
from caserver.server.authority.rotation.barred_roots import checked_restore, require_not_barred
from caserver.server.operations.ca import DistrustRoot, RenewIntermediate, RotateRoot, WithdrawRoot
from caserver.server.state.machine.removals import ROOTS_MAX, bar_roots, barred_roots
from caserver.server.state.stored.commands import BeginChange
from caserver.server.state.views.held_keys import key_of
from tests.testkit.doubles.fakes import FakeLog, settle
from tests.testkit.rigs.external_provider import VAULT_A, put, scene
from tests.testkit.rigs.nodes import TRUST_DOMAIN, active, build_node, running
from tests.unit.server.authority.examples import NOW, states


async def barred(node, server, *, distrusted):
    """Rotate to a root of the provider, then to its next one, and withdraw the first; return it."""
    await put(node, VAULT_A, ForceWithoutCrossSigning=True)
    root = active(node)
    server.new_root("root-a", TRUST_DOMAIN)
    await node.change(RotateRoot())
    if distrusted:
        await node.execute(Caller(), DistrustRoot(root_id=root.id))
    await node.execute(Caller(), WithdrawRoot(root.id))
    return root


async def planned(node, request):
    """Return a change that has passed its plan, and waits for ``node.log.release``."""
    node.log.hold(BeginChange)
    change = asyncio.ensure_future(node.change(request))
    await settle()
    assert node.log.held == 1
    return change


@pytest.mark.parametrize("kind", ["withdrawn", "distrusted"])
async def test_a_barred_root_that_becomes_the_default_of_the_provider_is_refused(kind):
    node, server = scene()
    async with running(node):
        root, roots = await barred(node, server, distrusted=kind == "distrusted"), node.state.roots
        server.new_root("root-a", TRUST_DOMAIN)
        change = await planned(node, RotateRoot(force=True))

        server.roots["root-a"].append(server.roots["root-a"][0])
        node.log.release()

        with pytest.raises(InvalidConfig, match=f"{root.id} .* {kind}"):
            await change
        assert (node.state.roots, node.state.change) == (roots, None)


async def test_a_root_of_which_only_the_id_is_left_returns_by_no_configuration_or_restore():
    node, server = scene()
    async with running(node):
        await put(node, VAULT_A, ForceWithoutCrossSigning=True)
        root, now = active(node), epoch_seconds(node.clock)
        backup = replace(node.state, roots=(root,))
        server.new_root("root-a", TRUST_DOMAIN)
        await node.change(RotateRoot())
        await node.execute(Caller(), WithdrawRoot(root.id))
        other = replace(root, pem=server.new_root("other", TRUST_DOMAIN), intermediates=())
        state = bar_roots(node.state, [replace(other, id=f"root {number}") for number in range(ROOTS_MAX)])
        assert root.id not in barred_roots(state)

        with pytest.raises(InvalidConfig, match=f"{root.id} was withdrawn"):
            require_not_barred(state, root.pem, now)
        assert checked_restore(state, backup, node.log.leadership, now).root(root.id) is None
        with pytest.raises(InvalidArchive, match=f"{root.id} was withdrawn"):
            checked_restore(replace(state, cluster_id="another"), backup, node.log.leadership, now)


async def test_a_distrusted_key_that_enters_the_chain_of_a_renewal_is_refused():
    node, server = scene()
    async with running(node):
        root, roots = await barred(node, server, distrusted=True), node.state.roots
        change = await planned(node, RenewIntermediate(force=True))

        server.chain = (root.pem,)
        node.log.release()

        with pytest.raises(InvalidConfig, match=f"{root.id} is distrusted"):
            await change
        assert (node.state.roots, node.state.change) == (roots, None)


async def test_no_listed_certificate_has_a_withdrawn_key():
    async with running(build_node(FakeLog())) as node:
        await node.change(RotateRoot())
        stolen = active(node)
        await node.change(DistrustRoot())
        assert key_of(stolen.pem) in map(key_of, active(node).intermediates)
        await node.execute(Caller(), WithdrawRoot(stolen.id))

        roots = Roots.of(node.state).roots
        listed = {key_of(pem) for root in roots for pem in (root.root_cert, *(root.intermediate_certs or ()))}
        assert listed == {key_of(active(node).pem)}


async def test_a_barred_root_does_not_count_as_its_own_listed_twin():
    full = (await states()).full

    with pytest.raises(InvalidConfig, match="was withdrawn"):
        require_not_barred(bar_roots(full, [full.active_root]), full.active_root.pem, NOW)
