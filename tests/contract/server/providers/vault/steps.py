"""Steps that several tests of the Vault provider take."""

from __future__ import annotations

from typing import Any

import pytest

from caserver.common.text.fields import Secret
from caserver.errors import CaserverError, InvalidConfig
from caserver.server.ca_settings.configuration import CAConfiguration
from caserver.server.providers.ports import Prepared, SignedLeaf
from tests.testkit.judges.paths import verify_chain
from tests.testkit.processes.cluster import ROOT
from tests.testkit.programs.vault import VaultLab, listed, now, order


def with_shipped_policy(vault: VaultLab, root: str, intermediate: str) -> CAConfiguration:
    policy = (ROOT / "deploy/vault/policy-managed.hcl").read_text().replace("ROOT", root).replace("INTER", intermediate)
    return vault.configuration(
        root=root, intermediate=intermediate, token=Secret(vault.server.restricted_token(policy))
    )


async def refusal(vault: VaultLab, configuration: CAConfiguration) -> str:
    """Return the error for a configuration, and check that nothing was created."""
    before = vault.server.mounts().keys()
    with pytest.raises(InvalidConfig) as caught:
        await vault.provider(configuration).inspect()
    with pytest.raises(CaserverError):
        await vault.provider(configuration).prepare(now=now(), epoch=1)
    assert vault.server.mounts().keys() == before
    assert vault.server.token not in caught.value.detail
    return caught.value.detail


async def prepared_on(vault: VaultLab, configuration: CAConfiguration, epoch: int = 1) -> Prepared:
    return await vault.provider(configuration).prepare(now=now(), epoch=epoch)


async def signed_by(vault: VaultLab, configuration: CAConfiguration, prepared: Prepared, **options: Any) -> SignedLeaf:
    (signed,) = await vault.provider(configuration, listed(prepared)).sign_leaves([order(**options)])
    assert isinstance(signed, SignedLeaf), signed
    assert verify_chain(signed.pem, prepared.intermediates, (prepared.root_pem,), now()) is None
    return signed
