"""Vault provider in namespaces. OpenBao has them; the community edition of HashiCorp Vault ignores them."""

from __future__ import annotations

import pytest

from caserver.errors import CaserverError
from tests.contract.server.providers.vault.steps import prepared_on, refusal, signed_by
from tests.testkit.programs.openbao import unique
from tests.testkit.programs.vault import VaultLab, with_vault


async def test_an_unknown_namespace_is_refused(vault: VaultLab) -> None:
    with pytest.raises(CaserverError) as caught:
        await vault.provider(vault.configuration(root_pki_namespace="nowhere")).inspect()
    assert "namespace not found" in caught.value.detail


async def test_root_and_intermediate_need_two_engines(vault: VaultLab) -> None:
    space, path = unique("space"), unique("both")
    vault.server.ask("POST", f"sys/namespaces/{space}", {})
    text = await refusal(
        vault, vault.configuration(root=path, root_pki_namespace=space, intermediate=f"{space}/{path}")
    )
    assert "IntermediatePKIPath" in text
    assert "RootPKIPath" in text


async def test_paths_with_slashes_work_in_namespaces(vault: VaultLab) -> None:
    names = unique("team"), unique("mesh")
    for name in names:
        vault.server.ask("POST", f"sys/namespaces/{name}", {})
    configuration = vault.configuration(
        root="team/ca/root", intermediate="mesh/ca", root_pki_namespace=names[0], intermediate_pki_namespace=names[1]
    )
    prepared = await prepared_on(vault, configuration)
    assert (prepared.backend["root_namespace"], prepared.backend["namespace"]) == names
    await signed_by(vault, configuration, prepared)
    assert "team/ca/root" in vault.server.mounts(namespace=names[0])
    await vault.clean_up(configuration, 1, keep={})
    assert "mesh/ca" not in vault.server.mounts(namespace=names[1])


@pytest.mark.slow
async def test_an_active_root_at_another_server_does_not_stop_the_cleanup(vault: VaultLab) -> None:
    """After a move to a server with the same paths; a namespace stands for that server."""
    here, elsewhere = unique("here"), unique("elsewhere")
    for name in (here, elsewhere):
        vault.server.ask("POST", f"sys/namespaces/{name}", {})
    former = vault.configuration(root="ca/root", intermediate="ca/mesh", namespace=here)
    await prepared_on(vault, former)
    moved = await prepared_on(vault, with_vault(former, namespace=elsewhere), epoch=2)
    await vault.clean_up(former, 1, keep={**moved.backend, "namespace": here})
    assert "ca/mesh" not in vault.server.mounts(namespace=here)
    assert "ca/mesh" in vault.server.mounts(namespace=elsewhere)
