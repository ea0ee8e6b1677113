"""Mounts that cannot be created, or would shorten the root, are named before anything is written."""

from __future__ import annotations

import re
from datetime import timedelta

import pytest

from caserver.pki.certificates import describe
from caserver.server.state.stored.model import HOUR, Effective
from tests.contract.server.providers.vault.steps import prepared_on, refusal, signed_by, with_shipped_policy
from tests.testkit.programs.openbao import unique
from tests.testkit.programs.vault import VaultLab, now
from tests.testkit.programs.vault_programs import both_programs


def mounted(vault: VaultLab, limit: str = "") -> str:
    path = unique("limited")
    vault.server.ask("POST", f"sys/mounts/{path}", {"type": "pki", "config": {"max_lease_ttl": limit}})
    return path


def hours_left(pem: str) -> int:
    return round((describe(pem).not_after - now().timestamp()) / HOUR)


@pytest.mark.quick(cases=1)
@both_programs
@pytest.mark.parametrize(("limit", "shown"), [("", "768h"), ("720h", "720h")], ids=["inherited", "own"])
async def test_a_mount_that_would_end_the_root_in_a_month_is_refused_until_it_is_tuned(
    vault: VaultLab, limit: str, shown: str
) -> None:
    root = mounted(vault, limit)
    configuration = with_shipped_policy(vault, root, mounted(vault)) if limit else vault.configuration(root=root)

    text = await refusal(vault, configuration)
    assert re.search(rf"RootPKIPath: .*max_lease_ttl.*{shown}.*RootCertTTL", text)
    assert vault.server.issuers(root) == {}

    ((advised, path),) = re.findall(r"`vault secrets tune -max-lease-ttl=(\w+) (\S+)`", text)
    vault.server.ask("POST", f"sys/mounts/{path}/tune", {"max_lease_ttl": advised})
    assert hours_left((await prepared_on(vault, configuration)).root_pem) == 87600


@both_programs
@pytest.mark.parametrize("hours", [8760, 43800])
async def test_a_limit_that_an_operator_has_chosen_is_named_and_kept(vault: VaultLab, hours: int) -> None:
    configuration = with_shipped_policy(vault, mounted(vault, f"{hours}h"), mounted(vault))

    warnings = (await vault.provider(configuration).inspect()).warnings

    assert any(f"max_lease_ttl {hours}h" in warning for warning in warnings)
    assert hours_left((await prepared_on(vault, configuration)).root_pem) == hours


async def test_a_limit_that_openbao_hides_neither_refuses_nor_shortens_the_root(vault: VaultLab) -> None:
    configuration = with_shipped_policy(vault, mounted(vault), mounted(vault))

    await vault.provider(configuration).inspect()

    assert hours_left((await prepared_on(vault, configuration)).root_pem) == 87600


@both_programs
async def test_a_root_that_fits_the_mount_is_generated(vault: VaultLab) -> None:
    effective = Effective(root_ttl=768 * HOUR, intermediate_ttl=300 * HOUR)
    prepared = await prepared_on(vault, vault.configuration(root=mounted(vault), effective=effective))
    assert hours_left(prepared.root_pem) == 768


@both_programs
async def test_mounts_shorten_neither_intermediates_nor_leaves(vault: VaultLab) -> None:
    root = mounted(vault, "1h")
    ends = (now() + timedelta(days=900)).strftime("%Y-%m-%dT%H:%M:%SZ")
    vault.server.ask(
        "POST", f"{root}/root/generate/internal", {"common_name": "r", "key_type": "ec", "not_after": ends}
    )
    configuration = vault.configuration(root=root, intermediate=mounted(vault, "1h"))

    assert (await vault.provider(configuration).inspect()).warnings == ()
    prepared = await prepared_on(vault, configuration)
    assert hours_left(prepared.intermediates[0]) == 8760
    assert hours_left((await signed_by(vault, configuration, prepared, ttl=72 * HOUR)).pem) == 72


@both_programs
@pytest.mark.parametrize(("ttl", "is_cause"), [("87600h", True), ("500h", False)])
async def test_the_warning_about_a_short_root_names_the_mount_if_that_is_the_cause(
    vault: VaultLab, ttl: str, *, is_cause: bool
) -> None:
    root = mounted(vault)
    vault.server.ask("POST", f"{root}/root/generate/internal", {"common_name": "r", "key_type": "ec", "ttl": ttl})
    provider = vault.provider(vault.configuration(root=root))

    (warning,) = (await provider.inspect()).warnings
    assert ("max_lease_ttl" in warning) == is_cause
    assert (await provider.prepare(now=now(), epoch=1)).warnings == (warning,)


@pytest.mark.slow
@pytest.mark.parametrize("engine", ["Root", "Intermediate"])
async def test_a_free_path_that_begins_with_a_namespace_points_to_the_setting(vault: VaultLab, engine: str) -> None:
    outer = unique("admin")
    vault.server.ask("POST", f"sys/namespaces/{outer}", {})
    vault.server.ask("POST", "sys/namespaces/mesh", {}, namespace=outer)
    paths = {"root": unique("root"), "intermediate": unique("intermediate")}
    key = engine.lower()
    advice = f'set {engine}PKINamespace to "{outer}/mesh" and {engine}PKIPath to "ca/r"'

    assert advice in await refusal(vault, with_shipped_policy(vault, **paths | {key: f"{outer}/mesh/ca/r"}))
    assert advice in await refusal(vault, vault.configuration(namespace=outer, **{key: "mesh/ca/r"}))
    assert f"{engine}PKIPath: {outer} is a namespace" in await refusal(vault, vault.configuration(**{key: outer}))

    await prepared_on(vault, vault.configuration(**{key: "ca/r", f"{key}_pki_namespace": f"{outer}/mesh"}))
    await prepared_on(vault, vault.configuration(**{key: f"{outer}/mesh/ca/r"}), epoch=2)  # it is mounted now


@both_programs
async def test_a_free_path_above_an_engine_is_refused(vault: VaultLab) -> None:
    path = unique("team")
    vault.server.mount(f"{path}/pki")
    assert f"{path}/pki is below it" in await refusal(vault, vault.configuration(intermediate=path))


@pytest.mark.parametrize(("root", "intermediate"), [("", "/mesh"), ("/root", "")])
async def test_one_free_path_inside_the_other_is_refused(vault: VaultLab, root: str, intermediate: str) -> None:
    path = unique("pki")
    text = await refusal(vault, vault.configuration(root=path + root, intermediate=path + intermediate))
    assert "is below it" in text
