"""Names of this cluster's objects at a Vault server.

They depend only on cluster ID and epoch, so every server finds the objects that another one created. The trust domain
would not do: two clusters can choose the same.
"""

from __future__ import annotations

from caserver.server.providers.ports import Leftovers
from caserver.server.providers.vault.settings import VaultConfiguration, VaultLocal

PREFIX = "caserver-"


def cluster_prefix(cluster_id: str) -> str:
    """Return the start of the names of all keys and roles of a cluster."""
    return f"{PREFIX}{cluster_id}-"


def epoch_name(cluster_id: str, epoch: int) -> str:
    """Return the name of the key and the role that are created for an epoch."""
    return f"{cluster_prefix(cluster_id)}{epoch}"


def root_engine_description(cluster_id: str) -> str:
    """Return the description of a root engine that is mounted for this cluster."""
    return f"root CA of caserver cluster {cluster_id}"


def engine_description(cluster_id: str) -> str:
    """Return the description of an intermediate engine; only an engine with this description is ever unmounted."""
    return f"intermediate CA of caserver cluster {cluster_id}"


def leftovers(local: VaultLocal, vault: VaultConfiguration, *, cluster_id: str, epoch: int) -> Leftovers:
    """Describe what a former configuration may have left, so that an operator can delete it by hand."""
    return Leftovers(
        address=vault.address or local.address or "VAULT_ADDR of the former leader",
        namespace=vault.intermediate_namespace or ("" if vault.address else local.namespace),
        path=vault.intermediate_pki_path,
        objects=(
            f"the key and the role {epoch_name(cluster_id, epoch)}, and every issuer with that key",
            f'the engine, if its description is "{engine_description(cluster_id)}" and it is empty otherwise',
        ),
    )
