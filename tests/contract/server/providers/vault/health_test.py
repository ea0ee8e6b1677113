"""Health of the Vault provider on a real server: tokens, engines and issuers that end or change."""

from __future__ import annotations

from datetime import timedelta
from pathlib import Path

import pytest

from caserver.common.text.fields import Secret
from caserver.errors import ProviderRefused, ProviderUnavailable
from caserver.pki.certificates import describe
from caserver.server.ca_settings.configuration import CAConfiguration
from caserver.server.providers.ports import Provider, SignedLeaf
from caserver.server.providers.vault.settings import VaultLocal
from caserver.server.state.stored.model import HOUR, Effective
from tests.testkit.judges.faults import texts
from tests.testkit.programs.vault import VaultLab, listed, now, order, path_of
from tests.testkit.programs.vault_health import EVERYTHING, approle, bound, codes, until
from tests.testkit.programs.vault_programs import both_programs

pytestmark = [both_programs, pytest.mark.slow]


async def signs(provider: Provider) -> bool:
    (signed,) = await provider.sign_leaves([order()])
    return isinstance(signed, SignedLeaf)


async def test_a_token_without_expiry_is_healthy(vault: VaultLab) -> None:
    health = await (await bound(vault, vault.configuration())).check_health(now())
    assert (health.problems, health.token_expires_at) == ((), None)


async def test_a_renewable_token_is_renewed_at_the_first_check(vault: VaultLab) -> None:
    token = vault.server.restricted_token(EVERYTHING, period="1h")
    vault.server.call("POST", "auth/token/renew-self", {"increment": "60s"}, token=token)
    health = await (await bound(vault, vault.configuration(), token=Secret(token))).check_health(now())
    assert health.problems == ()
    assert health.token_expires_at is not None
    assert 3000 < health.token_expires_at - now().timestamp() <= 3601
    assert health.token_renews_at is not None
    assert 2300 < health.token_renews_at - now().timestamp() <= 2401


async def test_a_token_is_renewed_repeatedly(vault: VaultLab) -> None:
    token = vault.server.restricted_token(EVERYTHING, period="3s")
    provider = await bound(vault, vault.configuration(), token=Secret(token))
    first = (await provider.check_health(now())).token_expires_at
    assert first is not None
    health = await until(provider, lambda health: (health.token_expires_at or 0.0) > first + 4)
    assert health.problems == ()
    assert await signs(provider)


async def test_a_token_that_cannot_be_renewed_is_reported(vault: VaultLab) -> None:
    token = vault.server.restricted_token(EVERYTHING, renewable=False)
    health = await (await bound(vault, vault.configuration(), token=Secret(token))).check_health(now())
    assert (codes(health), health.token_renews_at) == (["VaultTokenExpiring"], None)
    assert "cannot be renewed; no leaf can be signed after" in health.problems[0].text


async def test_a_token_at_its_maximum_life_is_reported_before_it_expires(vault: VaultLab) -> None:
    token = vault.server.restricted_token(EVERYTHING, ttl="4s", explicit_max_ttl="4s")
    provider = await bound(vault, vault.configuration(), token=Secret(token))
    assert (await provider.check_health(now())).problems == ()
    health = await until(provider, lambda health: health.problems != ())
    assert codes(health) == ["VaultTokenExpiring"]
    assert "reached its maximum life" in health.problems[0].text
    assert await signs(provider)
    await until(provider, lambda health: codes(health) == ["VaultTokenRejected"])
    assert not await signs(provider)


async def test_a_forbidden_renewal_is_reported(vault: VaultLab) -> None:
    policy = EVERYTHING + 'path "auth/token/renew-self" { capabilities = ["deny"] }'
    token = vault.server.restricted_token(policy)
    health = await (await bound(vault, vault.configuration(), token=Secret(token))).check_health(now())
    assert codes(health) == ["VaultTokenExpiring"]
    assert "was not renewed (1 error occurred: * permission denied)" in health.problems[0].text


async def test_an_auth_method_replaces_expired_tokens(vault: VaultLab) -> None:
    method = approle(vault.server, token_ttl="3s", token_max_ttl="3s")
    provider = await bound(vault, vault.configuration(), token=None, auth_method=method)
    first = (await provider.check_health(now())).token_expires_at
    assert first is not None
    await until(provider, lambda health: now().timestamp() > first + 1 and not health.problems)
    assert await signs(provider)


async def test_a_token_file_is_read_again_when_the_token_is_refused(vault: VaultLab, tmp_path: Path) -> None:
    lab = VaultLab(vault.server, local=VaultLocal(file_dir=tmp_path))
    file = tmp_path / "token"
    file.write_text(f"{vault.server.restricted_token(EVERYTHING)}\n")
    provider = await bound(lab, lab.configuration(), token=None, token_file="token")
    assert await signs(provider)
    vault.server.ask("POST", "auth/token/revoke", {"token": file.read_text().strip()})
    file.write_text(vault.server.restricted_token(EVERYTHING))
    await until(provider, lambda health: not health.problems)
    assert await signs(provider)
    lab.close()


async def test_a_missing_token_file_makes_the_provider_unavailable(vault: VaultLab, tmp_path: Path) -> None:
    lab = VaultLab(vault.server, local=VaultLocal(file_dir=tmp_path))
    (tmp_path / "token").write_text(vault.server.token)
    provider = await bound(lab, lab.configuration(), token=None, token_file="token")
    (tmp_path / "token").unlink()
    (result,) = await provider.sign_leaves([order()])
    assert isinstance(result, ProviderUnavailable)
    assert 'TokenFile: "token" does not exist on this server' in result.detail
    assert codes(await provider.check_health(now())) == ["VaultMisconfigured"]
    (tmp_path / "token").write_text(vault.server.token)
    assert await signs(provider)
    lab.close()


async def test_another_default_root_is_reported_and_signing_continues(vault: VaultLab) -> None:
    configuration = vault.configuration()
    provider = await bound(vault, configuration)
    root, _ = path_of(configuration)
    made = vault.server.ask(
        "POST", f"{root}/root/generate/internal", {"common_name": "another", "key_type": "ec", "ttl": "9000h"}
    )
    vault.server.ask("POST", f"{root}/config/issuers", {"default": made["issuer_id"]})
    health = await provider.check_health(now())
    assert codes(health) == ["VaultRootChanged"]
    assert texts(health.warnings) == {"VaultRotationUnfinished": health.problems[0].text}
    assert await signs(provider)
    found = await vault.provider(configuration).inspect()
    assert found.root_pem is not None
    assert describe(found.root_pem).subject == "CN=another"


async def test_another_default_root_is_no_mere_warning_if_the_active_root_is_gone(vault: VaultLab) -> None:
    configuration = vault.configuration()
    provider = await bound(vault, configuration)
    root, _ = path_of(configuration)
    vault.server.ask("DELETE", f"{root}/root")
    vault.server.ask(
        "POST", f"{root}/root/generate/internal", {"common_name": "another", "key_type": "ec", "ttl": "20000h"}
    )

    health = await provider.check_health(now())

    assert (codes(health), health.warnings) == (["VaultRootChanged"], ())
    assert "-force-without-cross-signing" in health.problems[0].text
    new = await vault.provider(configuration).prepare(now=now(), epoch=2)
    validity = {"not_before": now(), "not_after": now() + timedelta(days=1)}
    with pytest.raises(ProviderRefused, match="add -force-without-cross-signing"):
        await provider.cross_sign(new.root_pem, csr_pem=new.root_csr, serial=7, **validity)


@pytest.mark.parametrize(("uses", "before_refusal"), [(0, []), (100, ["VaultIssuerMissing"])])
async def test_the_issuer_is_examined_only_if_no_trial_vouches_for_it(vault: VaultLab, uses, before_refusal) -> None:
    configuration = vault.configuration()
    token = vault.server.restricted_token(EVERYTHING, num_uses=uses)
    provider = await bound(vault, configuration, token=Secret(token))
    assert await signs(provider)
    vault.server.ask("DELETE", f"{path_of(configuration)[1]}/root")

    assert codes(await provider.check_health(now())) == before_refusal
    assert not await signs(provider)
    assert codes(await provider.check_health(now())) == ["VaultIssuerMissing"]


async def test_a_deleted_root_is_reported(vault: VaultLab) -> None:
    configuration = vault.configuration()
    provider = await bound(vault, configuration)
    root, _ = path_of(configuration)
    vault.server.ask("DELETE", f"{root}/issuer/default")
    assert codes(await provider.check_health(now())) == ["VaultRootChanged"]
    assert await signs(provider)


@pytest.mark.parametrize("kind", ["kv", "kv-v2", "transit", "ssh"])
async def test_another_engine_at_the_intermediate_path_is_reported_and_not_changed(vault: VaultLab, kind: str) -> None:
    configuration = vault.configuration()
    provider = await bound(vault, configuration)
    _, path = path_of(configuration)
    vault.server.ask("DELETE", f"sys/mounts/{path}")
    vault.server.mount(path, kind)
    assert not await signs(provider)
    health = await provider.check_health(now())
    assert codes(health) == ["VaultMountChanged"]
    assert f"{path} is a {kind.partition('-')[0]} engine" in health.problems[0].text
    assert not health.issuer_missing  # no intermediate can be created there
    vault.server.ask("DELETE", f"sys/mounts/{path}")
    health = await provider.check_health(now())
    assert (codes(health), health.issuer_missing) == (["VaultIssuerMissing"], True)
    assert f"nothing is mounted at {path}" in health.problems[0].text
    assert (await vault.provider(configuration).prepare(now=now(), epoch=2)).intermediates


async def test_another_pki_engine_at_the_intermediate_path_is_used(vault: VaultLab) -> None:
    configuration = vault.configuration()
    provider = await bound(vault, configuration)
    _, path = path_of(configuration)
    vault.server.ask("DELETE", f"sys/mounts/{path}")
    vault.server.mount(path)
    health = await provider.check_health(now())
    assert (codes(health), health.issuer_missing) == (["VaultIssuerMissing"], True)


async def test_an_unmounted_engine_is_reported_without_mount_permission(vault: VaultLab) -> None:
    configuration = vault.configuration()
    _, path = path_of(configuration)
    policy = EVERYTHING + 'path "sys/mounts/*" { capabilities = ["deny"] }'
    policy += f'path "{path}/*" {{ capabilities = ["deny"] }}'
    token = vault.server.restricted_token(policy)
    provider = await bound(vault, configuration, token=Secret(token))
    vault.server.ask("DELETE", f"sys/mounts/{path}")
    health = await provider.check_health(now())
    assert (codes(health), health.issuer_missing) == (["VaultMountChanged"], False)
    assert f"nothing is mounted at {path}, or the Vault token has no permission" in health.problems[0].text


async def test_a_replaced_root_engine_is_reported_and_signing_continues(vault: VaultLab) -> None:
    configuration = vault.configuration()
    provider = await bound(vault, configuration)
    root, _ = path_of(configuration)
    vault.server.ask("DELETE", f"sys/mounts/{root}")
    health = await provider.check_health(now())
    assert codes(health) == ["VaultRootChanged"]
    assert f"nothing is mounted at {root}" in health.problems[0].text
    vault.server.mount(root, "kv")
    health = await provider.check_health(now())
    assert codes(health) == ["VaultRootChanged"]
    assert f"{root} is a kv engine" in health.problems[0].text
    assert "another RootPKIPath to `caserver config set -force-without-cross-signing`" in health.problems[0].text
    assert await signs(provider)


async def test_two_missing_engines_are_both_reported(vault: VaultLab) -> None:
    configuration = vault.configuration()
    provider = await bound(vault, configuration)
    for path in path_of(configuration):
        vault.server.ask("DELETE", f"sys/mounts/{path}")
    assert codes(await provider.check_health(now())) == ["VaultRootChanged", "VaultIssuerMissing"]


async def test_an_intermediate_that_expires_soon_is_reported(vault: VaultLab) -> None:
    prepared = await vault.provider(configuration := vault.configuration()).prepare(now=now(), epoch=1)
    provider = vault.provider(
        CAConfiguration("vault", {}, Effective(leaf_ttl=9000 * HOUR), settings=configuration.settings), listed(prepared)
    )
    assert codes(await provider.check_health(now())) == ["VaultIntermediateExpiring"]


async def test_a_revoked_token_is_reported_until_it_is_replaced(vault: VaultLab) -> None:
    token = vault.server.restricted_token(EVERYTHING)
    configuration = vault.configuration()
    provider = await bound(vault, configuration, token=Secret(token))
    assert (await provider.check_health(now())).problems == ()
    vault.server.ask("POST", "auth/token/revoke", {"token": token})
    health = await provider.check_health(now())
    assert codes(health) == ["VaultTokenRejected"]
    assert token not in str(health)
    assert health.check_again_in < 30
