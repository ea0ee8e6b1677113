"""The two Vault policies of the manual on a real server: they are sufficient, and every line is necessary."""

from __future__ import annotations

import re
from datetime import timedelta

import pytest

from caserver.cli import main
from caserver.errors import CaserverError, InvalidConfig
from caserver.server.ca_settings.configuration import CAConfiguration
from caserver.server.providers.ports import Prepared, Provider, SignedLeaf
from tests.testkit.manual import section
from tests.testkit.programs.vault import VaultLab, listed, now, order, path_of
from tests.testkit.programs.vault_policies import POLICIES, PolicyCase, path_in
from tests.testkit.programs.vault_programs import both_programs
from tests.testkit.rigs.nodes import CLUSTER_ID

pytestmark = pytest.mark.slow

TOKEN_LINES = ("auth/token/lookup-self", "auth/token/renew-self", "sys/capabilities-self")
EVERY_LINE = [
    (mode, line) for mode, lines in POLICIES.items() for line in lines if "self-issued" not in line
]  # required ones


def named(line: str) -> str:
    return path_in(line).replace("/", "_")


def interrupted(configuration: CAConfiguration, vault: VaultLab) -> None:
    """Create the key of epoch 2 only, like a leader that crashes then."""
    body = {"common_name": "interrupted", "key_name": f"caserver-{CLUSTER_ID}-2"}
    path = f"{path_of(configuration)[1]}/intermediate/generate/internal"
    vault.server.ask("POST", path, body)


async def use_everything(case: PolicyCase, vault: VaultLab, token: str) -> None:
    """Do everything that a provider does: initialize, renew, check, rotate with cross-signing, clean up."""
    first = case.configuration(vault, token)
    provider = vault.provider(first)
    prepared = await provider.prepare(now=now(), epoch=1)
    interrupted(first, vault)
    renewed = await vault.provider(first, listed(prepared)).prepare(now=now(), epoch=2)
    await vault.clean_up(first, 1, keep=renewed.backend)
    await signs(vault.provider(first, listed(renewed)), prepared)
    second = case.configuration(vault, token, 1)
    successor = vault.provider(second)
    rotated = await successor.prepare(now=now(), epoch=3)
    assert rotated.root_csr is not None
    await vault.provider(first, listed(renewed)).cross_sign(
        rotated.root_pem, csr_pem=rotated.root_csr, serial=1, not_before=now(), not_after=now() + timedelta(days=7)
    )
    await vault.provider(first, listed(renewed)).cross_sign(  # as for a name that Vault cannot request
        rotated.root_pem, csr_pem=None, serial=1, not_before=now(), not_after=now() + timedelta(days=7)
    )
    await vault.clean_up(first, 1, 2, keep=rotated.backend)
    await signs(successor, rotated)
    health = await vault.provider(second, listed(rotated)).check_health(now())
    assert health.problems == (), health
    await vault.clean_up(second, 3, keep={})


async def signs(provider: Provider, prepared: Prepared) -> None:
    (signed,) = await provider.sign_leaves([order()])
    if isinstance(signed, CaserverError):
        raise signed
    assert isinstance(signed, SignedLeaf)


@pytest.mark.parametrize("mode", POLICIES)
@both_programs
async def test_the_policy_is_sufficient(mode: str, vault: VaultLab) -> None:
    case = PolicyCase.of(mode, vault.server)
    token = case.token()
    inspection = await vault.provider(case.configuration(vault, token)).inspect()
    assert (inspection.root_pem is None) == (mode == "managed")
    await use_everything(case, vault, token)
    mounts = vault.server.mounts()
    assert set(case.roots) <= set(mounts)
    assert (case.intermediate in mounts) == (mode == "operator")
    assert vault.server.issuers(case.intermediate) == {}
    assert vault.server.keys_of(case.intermediate) == {}


@pytest.mark.parametrize(("mode", "line"), EVERY_LINE, ids=[f"{mode}-{named(line)}" for mode, line in EVERY_LINE])
async def test_a_missing_line_is_reported_before_anything_is_written(mode: str, line: str, vault: VaultLab) -> None:
    case = PolicyCase.of(mode, vault.server)
    before = vault.server.mounts().keys()
    provider = vault.provider(case.configuration(vault, case.token(line)))
    with pytest.raises(InvalidConfig) as caught:
        await provider.inspect()
    assert any(path in caught.value.detail for path in case.missing(line)), caught.value.detail
    assert vault.server.mounts().keys() == before


@pytest.mark.parametrize(
    ("mode", "line"),
    [(mode, line) for mode, line in EVERY_LINE if path_in(line) not in TOKEN_LINES],
    ids=lambda value: named(value) if value.startswith("path") else value,
)
async def test_a_step_without_permission_names_the_missing_line(mode: str, line: str, vault: VaultLab) -> None:
    case = PolicyCase.of(mode, vault.server)
    with pytest.raises(CaserverError) as caught:
        await use_everything(case, vault, case.token(line))
    assert any(path in caught.value.detail for path in case.missing(line)), caught.value.detail


@pytest.mark.parametrize("mode", POLICIES)
def test_a_command_of_the_manual_prints_the_policy(mode, capsys):
    (name,) = re.findall(rf"`caserver help (\S+{mode}\.hcl)`", section("reference/providers.md#permissions"))

    assert main(["help", name], {}) == 0
    assert set(POLICIES[mode]) <= set(capsys.readouterr().out.splitlines())


async def test_a_policy_for_another_path_is_not_sufficient(vault: VaultLab) -> None:
    one, other = (PolicyCase.of("managed", vault.server) for _ in range(2))
    provider = vault.provider(one.configuration(vault, other.token()))
    with pytest.raises(InvalidConfig, match=one.roots[0]):
        await provider.inspect()


@both_programs
async def test_a_policy_of_the_first_release_is_sufficient(vault: VaultLab) -> None:
    case = PolicyCase.of("operator", vault.server)
    policy = "\n".join(POLICIES["operator"]).replace('["update", "delete"]', '["update"]')  # it could not delete roles
    texts = [policy.replace("ROOT", root).replace("INTER", case.intermediate) for root in case.roots]
    token = vault.server.restricted_token("\n".join(texts))
    await vault.provider(case.configuration(vault, token)).inspect()
    await use_everything(case, vault, token)
    assert vault.server.keys_of(case.intermediate) == {}
