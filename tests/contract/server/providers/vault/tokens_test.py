"""A token that will not last is named with its cause, before a change and in the health."""

from __future__ import annotations

import pytest

from caserver.common.text.fields import Secret
from caserver.errors import InvalidConfig, ProviderRefused
from caserver.server.providers.vault.settings import VaultLocal
from tests.testkit.judges.faults import texts
from tests.testkit.programs.openbao import unique
from tests.testkit.programs.vault import now, order, with_vault
from tests.testkit.programs.vault_access import EVERYTHING, Access
from tests.testkit.programs.vault_health import approle, bound, codes, until
from tests.testkit.programs.vault_programs import both_programs

pytestmark = pytest.mark.slow


@both_programs
@pytest.mark.parametrize(
    ("options", "cause"),
    [
        ({}, None),
        ({"no_parent": False}, "without -orphan"),
        ({"explicit_max_ttl": "45m"}, "ends 45m after its creation (explicit_max_ttl)"),
        ({"num_uses": 100}, "(num_uses)"),
        ({"period": ""}, "has no period"),
        ({"period": "", "renewable": False}, "cannot be renewed"),
    ],
)
async def test_a_change_warns_of_each_limit(vault, tmp_path, options, cause):
    token = Access(vault.server).token(**options)
    (tmp_path / "token").write_text(token)
    vault.local = VaultLocal(file_dir=tmp_path)
    for setting, remedy in (({"token": Secret(token)}, "Token=@"), ({"token_file": "token"}, f"into {tmp_path}")):
        inspection = await vault.provider(vault.configuration(**setting)).inspect()
        assert [cause in warning and remedy in warning for warning in inspection.warnings] == ([True] if cause else [])


@both_programs
async def test_a_token_that_the_change_uses_up_is_refused_with_its_limit(vault):
    token = Access(vault.server).token(num_uses=1)
    with pytest.raises((InvalidConfig, ProviderRefused), match="num_uses"):
        await vault.provider(vault.configuration(token=Secret(token))).inspect()


@both_programs
async def test_the_limited_uses_of_a_login_are_named(vault):
    login = approle(vault.server, token_num_uses=10)
    provider = await bound(vault, vault.configuration(), token=None, auth_method=login)
    (warning,) = (await provider.inspect()).warnings
    assert "set token_num_uses=0" in warning
    assert texts((await provider.check_health(now())).warnings) == {"VaultTokenLimited": warning}
    refusals = [result for result in await provider.sign_leaves([order()] * 25) if isinstance(result, ProviderRefused)]
    assert {"set token_num_uses=0" in refusal.detail for refusal in refusals} == {True}


async def test_renewals_do_not_use_up_a_token_at_its_maximum_life(vault):
    access = Access(vault.server)
    token = access.token(num_uses=100, explicit_max_ttl="4s")
    provider = await bound(vault, vault.configuration(), token=Secret(token))
    await until(provider, lambda health: codes(health) == ["VaultTokenExpiring"])
    uses = access.facts(token)["num_uses"]
    await provider.check_health(now())
    assert access.facts(token)["num_uses"] == uses
    await until(provider, lambda health: codes(health) == ["VaultTokenRejected"])


@both_programs
async def test_a_token_file_that_nobody_rewrites_is_named_before_and_after_its_end(vault, tmp_path):
    file = tmp_path / "token"
    access = Access(vault.server)
    vault.local = VaultLocal(file_dir=tmp_path)
    provider = await bound(vault, vault.configuration(), token=None, token_file="token")
    file.write_text(access.token(explicit_max_ttl="4s"))
    assert "explicit_max_ttl" in texts((await provider.check_health(now())).warnings)["VaultTokenLimited"]
    health = await until(provider, lambda health: codes(health) == ["VaultTokenExpiring"])
    assert f"{file} reached its maximum life, and nothing has rewritten the file" in health.problems[0].text
    health = await until(provider, lambda health: codes(health) == ["VaultTokenRejected"])
    (refused,) = await provider.sign_leaves([order()])
    for text in (health.problems[0].text, refused.detail):
        assert f"{file} has expired; write a new token of Vault into {file}" in text
    file.write_text(access.token())
    health = await provider.check_health(now())
    assert (health.problems, health.warnings) == ((), ())


async def test_vault_agent_may_rewrite_its_file_late(vault, tmp_path):
    access = Access(vault.server)
    login = access.approle(token_ttl="100m")
    _, answer = vault.server.call("POST", f"auth/{access.name}/login", login["Params"], token="")
    (tmp_path / "token").write_text(answer["auth"]["client_token"])
    vault.local = VaultLocal(file_dir=tmp_path)
    provider = await bound(vault, vault.configuration(), token=None, token_file="token")
    assert (await provider.inspect()).warnings == ()
    for left, expected in (("100m", []), ("10m", []), ("5m", ["VaultTokenExpiring"])):
        vault.server.ask("POST", f"auth/{access.name}/role/ca", {"token_ttl": left, "token_max_ttl": left})
        vault.server.ask("POST", "auth/token/renew-accessor", {"accessor": answer["auth"]["accessor"]})
        assert codes(await provider.check_health(now())) == expected


@both_programs
async def test_a_wrapping_token_is_refused_and_can_still_be_unwrapped(vault):
    token = Access(vault.server).wrapped_token()
    with pytest.raises(InvalidConfig, match=r"Token: .* is a wrapping token.*vault unwrap"):
        await vault.provider(vault.configuration(token=Secret(token))).inspect()
    assert vault.server.call("POST", "sys/wrapping/unwrap", {}, token=token)[0] == 200


async def test_a_forgotten_namespace_is_named(vault):
    namespace = unique("team")
    vault.server.ask("POST", f"sys/namespaces/{namespace}", {})
    vault.server.ask("PUT", "sys/policies/acl/all", {"policy": EVERYTHING}, namespace=namespace)
    _, answer = vault.server.call("POST", "auth/token/create", {"policies": ["all"]}, namespace=namespace)
    configuration = vault.configuration(token=Secret(answer["auth"]["client_token"]))
    with pytest.raises(InvalidConfig, match=f'set Namespace to "{namespace}"') as caught:
        await vault.provider(configuration).inspect()
    assert "capabilities" not in caught.value.detail
    await vault.provider(with_vault(configuration, namespace=namespace)).inspect()
