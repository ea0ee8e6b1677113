"""SPIFFE Workload API: X.509 identities and trust bundles, as streams that never end.

Each message is complete. It replaces the one before.
"""

from __future__ import annotations

import binascii
from collections.abc import AsyncGenerator, Callable, Mapping
from hashlib import sha256
from typing import Any

from caserver.client.leaf import Leaf, TrustBundle
from caserver.client.spiffe_messages import SECURITY_HEADER, X509BundlesResponse, X509SVIDResponse
from caserver.errors import CaserverError, InvalidRequest
from caserver.host.workload.attestation import Caller, Granted
from caserver.host.workload.streams import Message
from caserver.pki.spiffe import signing_uri


class Unimplemented(CaserverError):
    """The agent does not offer this method, or its servers do not."""


def check_header(metadata: Mapping[str, str]) -> None:
    """Raise InvalidRequest if a call lacks the security header."""
    name, value = SECURITY_HEADER
    if metadata.get(name) != value:
        raise InvalidRequest(f"the metadata {name}: {value} is missing")


async def follow(caller: Caller, metadata: Mapping[str, str], answer: Callable[[Granted], Any]) -> AsyncGenerator[Any]:
    """Yield the answer now, and again after each change; end with PermissionDenied when the caller has lost its identity."""
    check_header(metadata)
    last = None
    with caller.streams.opened() as stream:
        while True:
            granted = caller.granted(needs_leaf=answer is x509_svids)
            messages = [answer(granted)]  # a stream keeps only the hash, because a message can have megabytes
            digest = sha256(messages[0].SerializeToString(deterministic=True)).digest()
            if answer in (x509_svids, x509_bundles):
                stream.serve(granted.services)
            if digest != last:  # clients build new TLS contexts for each message
                stream.send(Message(granted.leaves if answer is x509_svids else (), granted.bundle))
                yield messages.pop()
                stream.take()  # this API has no acknowledgement, but sending waits for a client that does not read
            last, messages = digest, []
            await caller.source.changed(granted.version)


def x509_svids(granted: Granted) -> Any:
    """Return the certificates of the caller with their keys, and the roots of its partners."""
    bundle = b"".join(granted.bundle.roots)
    return X509SVIDResponse(
        svids=[
            {
                "spiffe_id": leaf.spiffe_id,
                "x509_svid": b"".join(leaf.chain),
                "x509_svid_key": _key_der(leaf),
                "bundle": bundle,
                "hint": leaf.service,
            }
            for leaf in granted.leaves
        ],
        federated_bundles=[*map(_entry, granted.foreign)],
    )


def x509_bundles(granted: Granted) -> Any:
    """Return the trust bundle, and the roots of the caller's partners."""
    return X509BundlesResponse(bundles=[*map(_entry, (granted.bundle, *granted.foreign))])


def _entry(bundle: TrustBundle) -> dict[str, object]:
    return {"key": signing_uri(bundle.trust_domain), "value": b"".join(bundle.roots)}


def _key_der(leaf: Leaf) -> bytes:
    return binascii.a2b_base64("".join(leaf.key.reveal().splitlines()[1:-1]))
