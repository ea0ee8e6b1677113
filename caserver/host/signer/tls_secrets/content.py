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
from caserver.client.leaf import Identities, TrustBundle, read_leaf
from caserver.client.model.clocks import Now
from caserver.client.model.step import begin
from caserver.client.model.trust import Stamp
from caserver.common.text.fields import Secret
from caserver.host.signer.published import ANNOTATION
from caserver.host.signer.secret_blocks import SecretBlock
from caserver.host.signer.tls_secrets.objects import SecretObject
from caserver.host.workload.given import Given, last_of_each_root
from caserver.pki.certificates import public_key_der, read_all, unreadable_part

LABEL = "caserver.internal/signer"  # its value is the namespace of the signer
_FORMER = "former.json"


class Mark(Struct, frozen=True):
    """The annotation by which a signer knows its own Secrets."""

    signer: str  # its namespace
    secret: str  # NAMESPACE/NAME; a copy of the Secret belongs to the copier
    service: str
    written_at: float  # epoch seconds of Kubernetes
    roots_at: float  # the same; before the first write with the present roots, and the present path to them
    stamp: Stamp = Stamp()


def mark_of(stored: SecretObject, signer: str) -> Mark | None:
    """Return the mark of a Secret; None unless this signer has created it."""
    try:
        mark = msgspec.json.decode(stored.metadata.annotations[ANNOTATION], type=Mark)
    except KeyError, ValueError:
        return None
    title = f"{stored.metadata.namespace}/{stored.metadata.name}"
    return mark if (mark.signer, mark.secret) == (signer, title) else None


def files_of(given: Given) -> dict[str, bytes]:
    """Return the keys that programs read."""
    texts = {"tls.crt": given.leaf.chain_pem, "tls.key": given.leaf.key.reveal(), "ca.crt": given.bundle.pem}
    return {name: text.encode() for name, text in texts.items()}


def read_identity(files: Mapping[str, bytes], service: str) -> Given | None:
    """Return the identity in a Secret; None if it is damaged, or of another service."""
    with suppress(Exception):  # see ``_tried``
        roots = tuple(root.public_bytes(Encoding.DER) for root in read_all(files["ca.crt"].decode()))
        given = _tried(files["tls.crt"].decode(), Secret(files["tls.key"].decode()), roots)
        return given if given.leaf.service == service else None
    return None


def read_former(files: Mapping[str, bytes]) -> list[Given]:
    """Return the former identities, the oldest first; none if they are damaged."""
    with suppress(Exception):  # see ``_tried``
        found = msgspec.json.decode(files[_FORMER], type=list[Given], dec_hook=lambda _, key: Secret(key))
        return last_of_each_root(_tried(given.leaf.chain_pem, given.leaf.key, given.bundle.roots) for given in found)
    return []


def _tried(chain_pem: str, key: Secret, roots: tuple[bytes, ...]) -> Given:
    """Return an identity after reading all its parts; any exception if one is damaged.

    cryptography parses many parts only at their first use. That would be in the feed, and would stop all other Secrets.
    """
    leaf = read_leaf(chain_pem, key)
    bundle = TrustBundle(leaf.trust_domain, roots)
    for certificate in read_all(chain_pem + bundle.pem):
        public_key_der(certificate)
        certificate.public_key()
        if problem := unreadable_part(certificate):
            raise ValueError(problem)
    path_of(leaf.chain, bundle)
    begin([leaf.service], Identities(bundle=bundle, leaves={leaf.service: leaf}), Now(0.0, leaf.not_before))
    return Given(leaf, bundle)


def former_beside(present: Given, earlier: Sequence[Given], time: float) -> list[Given]:
    """Return the earlier identities with which a check can find a root that a pod must drop."""

    def roots(given: Given) -> object:
        return given.bundle, path_of(given.leaf.chain, given.bundle)[:1]

    valid = (given for given in earlier if given.leaf.not_after > time)
    return [given for given in last_of_each_root(valid) if roots(given) != roots(present)]


def is_renewal(former: Given, given: Given) -> bool:
    """Return whether two identities differ at most in leaf and key, so that peers accept both alike."""

    def rest(identity: Given) -> object:
        return identity.bundle, identity.leaf.chain[1:], path_of(identity.leaf.chain, identity.bundle)

    return rest(former) == rest(given)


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
