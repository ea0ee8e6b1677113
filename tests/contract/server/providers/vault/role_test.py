"""The role for leaves stays narrow until a leaf has a granted name."""

import pytest
from msgspec.structs import replace

from caserver.server.providers.ports import SignedLeaf
from caserver.server.state.stored.model import Effective
from tests.testkit.programs.vault import listed, now, order
from tests.testkit.programs.vault_policies import POLICIES, PolicyCase
from tests.testkit.programs.vault_programs import both_programs

pytestmark = both_programs


@pytest.mark.quick(cases=1)
@pytest.mark.parametrize("mode", POLICIES)
async def test_only_a_granted_name_widens_the_role(vault, mode):
    case = PolicyCase.of(mode, vault.server)
    configuration = replace(case.configuration(vault, case.token()), effective=Effective(leaf_domains=("mesh",)))
    prepared = await vault.provider(configuration).prepare(now=now(), epoch=1)
    provider, path = (
        vault.provider(configuration, listed(prepared)),
        f"{case.intermediate}/roles/{prepared.backend['role']}",
    )
    narrow = vault.server.ask("GET", path)

    async def signs(**names):
        return isinstance((await provider.sign_leaves([replace(order(), **names)]))[0], SignedLeaf)

    assert await signs(dns_names=("web.mesh",), common_name="web.mesh")
    assert vault.server.ask("GET", path) == narrow
    assert not narrow["allow_any_name"]
    assert await signs(dns_names=(".".join(["a" * 63] * 4)[:253],))
    vault.server.ask("POST", path, narrow)  # as a restore of Vault does
    assert await signs(ip_addresses=(bytes([192, 0, 2, 1]),))
    assert not await signs(dns_names=("*.example.org",))
    assert not await signs(spiffe_uri="spiffe://other.example/web")


async def test_a_role_that_cannot_be_written_fails_only_leaves_with_granted_names(vault):
    case = PolicyCase.of("managed", vault.server)
    prepared = await vault.provider(case.configuration(vault, case.token())).prepare(now=now(), epoch=1)
    token = case.token(without=next(each for each in POLICIES["managed"] if "/roles/" in each))
    provider = vault.provider(case.configuration(vault, token), listed(prepared))

    plain, named = await provider.sign_leaves([order(), replace(order(), dns_names=("db",))])

    assert isinstance(plain, SignedLeaf)
    assert f'to the policy of the Vault token:\npath "{case.intermediate}/roles/' in named.detail
