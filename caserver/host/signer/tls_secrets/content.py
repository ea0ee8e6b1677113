"""What a Secret contains: an identity, the former ones, and the mark of its signer. Pure functions.

Every later release must read this.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import suppress

import msgspec
from cryptography.hazmat.primitives.serialization import Encoding
from msgspec import Struct

from caserver.client.effect import path_of
from caserver.client.leaf import TrustBundle, read_leaf
from caserver.client.model.trust import Stamp
from caserver.common.text.fields import Secret
from caserver.errors import CaserverError
from caserver.host.signer.published import ANNOTATION
from caserver.host.signer.secret_blocks import SecretBlock
from caserver.host.signer.tls_secrets.objects import SecretObject
from caserver.host.workload.given import Given, last_of_each_root
from caserver.pki.certificates import read_all

LABEL = "caserver.internal/signer"  # its value is the namespace of the signer
_FORMER = "former.json"


class Mark(Struct, frozen=True):
    """The annotation by which a signer knows its own Secrets."""

    signer: str  # its namespace
    secret: str  # NAMESPACE/NAME; a copy of the Secret belongs to the copier
    written_at: float  # epoch seconds of Kubernetes
    stamp: Stamp = Stamp()


def mark_of(stored: SecretObject, block: SecretBlock, signer: str) -> Mark | None:
    """Return the mark of a Secret; None unless this signer has created it."""
    try:
        mark = msgspec.json.decode(stored.metadata.annotations[ANNOTATION], type=Mark)
    except (KeyError, ValueError):
        return None
    return mark if (mark.signer, mark.secret) == (signer, block.title) else None


def files_of(given: Given) -> dict[str, bytes]:
    """Return the keys that programs read."""
    texts = {"tls.crt": given.leaf.chain_pem, "tls.key": given.leaf.key.reveal(), "ca.crt": given.bundle.pem}
    return {name: text.encode() for name, text in texts.items()}


def read_identity(files: Mapping[str, bytes], service: str) -> Given | None:
    """Return the identity in a Secret; None if it is damaged, or of another service."""
    try:
        leaf = read_leaf(files["tls.crt"].decode(), Secret(files["tls.key"].decode()))
        roots = tuple(root.public_bytes(Encoding.DER) for root in read_all(files["ca.crt"].decode()))
    except (KeyError, ValueError, CaserverError):
        return None
    return Given(leaf, TrustBundle(leaf.trust_domain, roots)) if leaf.service == service else None


def read_former(files: Mapping[str, bytes]) -> list[Given]:
    """Return the former identities, the oldest first; none if they are damaged."""
    with suppress(KeyError, ValueError, RecursionError, CaserverError):
        found = msgspec.json.decode(files[_FORMER], type=list[Given], dec_hook=lambda _, key: Secret(key))
        return last_of_each_root(found)
    return []


def former_beside(present: Given, earlier: Sequence[Given], time: float) -> list[Given]:
    """Return the earlier identities with which a check can find a root that a pod must drop."""

    def roots(given: Given) -> object:
        return given.bundle, path_of(given.leaf.chain, given.bundle)[:1]

    valid = (given for given in earlier if given.leaf.not_after > time)
    return [given for given in last_of_each_root(valid) if roots(given) != roots(present)]


def document(
    block: SecretBlock, stored: SecretObject | None, given: Given, former: Sequence[Given], mark: Mark
) -> dict[str, object]:
    """Return a new Secret, or a patch that applies only to ``stored``. Keys, labels and annotations of others stay."""
    metadata = {"labels": {LABEL: mark.signer}, "annotations": {ANNOTATION: msgspec.json.encode(mark).decode()}}
    files = files_of(given)
    if former:
        files[_FORMER] = msgspec.json.encode(former, enc_hook=Secret.reveal)
    if stored is not None:
        version = {"resourceVersion": stored.metadata.resource_version}
        return {"metadata": metadata | version, "data": {_FORMER: None, **files}}
    return {
        "apiVersion": "v1",
        "kind": "Secret",
        "type": "kubernetes.io/tls",
        "metadata": metadata | {"name": block.name},
        "data": files,
    }
