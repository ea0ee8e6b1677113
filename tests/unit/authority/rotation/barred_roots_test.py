"""A provider that changes after the plan of a change brings no barred root back."""

import asyncio

import pytest

from caserver.acl.permissions import Caller
from caserver.errors import InvalidConfig
from caserver.operations.ca import DistrustRoot, RenewIntermediate, RotateRoot, WithdrawRoot
from caserver.state.commands import BeginChange
from tests.testkit.doubles.fakes import settle
from tests.testkit.rigs.nodes import TRUST_DOMAIN, active, running
from tests.unit.authority.external_test import VAULT_A, put, scene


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
