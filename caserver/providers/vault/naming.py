"""Names of this cluster's objects at a Vault server.

They depend only on cluster ID and epoch, so every server finds the objects that another one created.
"""

from __future__ import annotations

from caserver.providers.ports import Leftovers
from caserver.providers.vault.settings import VaultConfiguration, VaultLocal

PREFIX = "caserver-"


def _cluster_id(trust_domain: str) -> str:
    return trust_domain.partition(".")[0]


def cluster_prefix(trust_domain: str) -> str:
    """Return the start of the names of all keys and roles of a cluster."""
    return f"{PREFIX}{_cluster_id(trust_domain)}-"


def epoch_name(trust_domain: str, epoch: int) -> str:
    """Return the name of the key and the role that are created for an epoch."""
    return f"{cluster_prefix(trust_domain)}{epoch}"


def root_engine_description(trust_domain: str) -> str:
    """Return the description of a root engine that is mounted for this cluster."""
    return f"root CA of caserver cluster {_cluster_id(trust_domain)}"


def engine_description(trust_domain: str) -> str:
    """Return the description of an intermediate engine; only an engine with this description is ever unmounted."""
    return f"intermediate CA of caserver cluster {_cluster_id(trust_domain)}"


def leftovers(local: VaultLocal, vault: VaultConfiguration, *, trust_domain: str, epoch: int) -> Leftovers:
    """Describe what a former configuration may have left, so that an operator can delete it by hand."""
    return Leftovers(
        address=vault.address or local.address or "VAULT_ADDR of the former leader",
        namespace=vault.intermediate_namespace or ("" if vault.address else local.namespace),
        path=vault.intermediate_pki_path,
        objects=(
            f"the key and the role {epoch_name(trust_domain, epoch)}, and every issuer with that key",
            f'the engine, if its description is "{engine_description(trust_domain)}" and it is empty otherwise',
        ),
    )
