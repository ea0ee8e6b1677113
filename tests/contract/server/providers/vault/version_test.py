"""Vault servers that lack something that the configuration needs."""

from __future__ import annotations

from contextlib import closing

import pytest

from caserver.errors import InvalidConfig
from tests.contract.server.providers.vault.steps import refusal
from tests.testkit.doubles.scripted import scripted_server
from tests.testkit.programs.openbao import Server, unique
from tests.testkit.programs.vault import VaultLab


@pytest.mark.parametrize("version", ["0.11.6", "1.1.3", "1.10.11+ent"])
async def test_a_vault_without_several_issuers_is_refused_by_its_version(vault: VaultLab, version: str) -> None:
    with scripted_server() as server:
        server.headers["Content-Type"] = "application/json"
        server.answers(f'{{"version": "{version}"}}')
        with pytest.raises(InvalidConfig) as caught:
            await vault.provider(vault.configuration(address=f"http://{server.address}")).inspect()
    assert f"is Vault {version}" in caught.value.detail
    assert "1.11 or later" in caught.value.detail


@pytest.mark.program
async def test_equal_paths_are_one_engine_where_namespaces_are_ignored(hashicorp: Server) -> None:
    """The cleanup of an intermediate there would delete the key of the root."""
    path = unique("pki")
    with closing(VaultLab(hashicorp)) as vault:
        configuration = vault.configuration(
            root=path, intermediate=path, root_pki_namespace="one", intermediate_pki_namespace="other"
        )
        assert "IntermediatePKIPath: is the same engine as RootPKIPath" in await refusal(vault, configuration)
