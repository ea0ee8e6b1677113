"""``/.well-known/spiffe-bundle``: the roots as a SPIFFE bundle, for other trust domains and programs that know SPIFFE.

The format is a JWK set (RFC 7517) as in SPIFFE Trust Domain and Bundle 4 and X509-SVID 6.1.
"""

from __future__ import annotations

import base64
from typing import Annotated, Literal

from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.serialization import Encoding
from msgspec import UNSET, Meta, UnsetType

from caserver.api.call import Call, NodeView, Reply
from caserver.api.documents import ca as documents
from caserver.api.documents.ca import Count, Document
from caserver.api.freshness import initialized
from caserver.api.handlers.connect_ca import check_ca, roots_key, roots_now
from caserver.pki.certificates import load_certificate
from caserver.state.model import CAState

REFRESH_HINT = 300  # seconds; a distrusted root must disappear soon
_CURVES = {"secp256r1": "P-256", "secp384r1": "P-384", "secp521r1": "P-521"}  # RFC 7518 6.2.1.1; P-224 has no name

_Number = Annotated[str, Meta(description="Unsigned number, base64url.")] | UnsetType


class SpiffeKey(Document, frozen=True, rename=None):
    """Root certificate and its key."""

    use: Literal["x509-svid"]
    kty: Literal["EC", "RSA"]
    x5c: tuple[str]
    crv: str | UnsetType = UNSET
    x: _Number = UNSET
    y: _Number = UNSET
    n: _Number = UNSET
    e: _Number = UNSET

    @classmethod
    def of(cls, pem: str) -> SpiffeKey | None:
        """Build the document of a root certificate; None if its key is on P-224."""
        certificate = load_certificate(pem)
        key, x5c = certificate.public_key(), (base64.b64encode(certificate.public_bytes(Encoding.DER)).decode(),)
        if isinstance(key, ec.EllipticCurvePublicKey) and (curve := _CURVES.get(key.curve.name)):
            size, point = (key.key_size + 7) // 8, key.public_numbers()
            return cls("x509-svid", "EC", x5c, crv=curve, x=_number(point.x, size), y=_number(point.y, size))
        if isinstance(key, rsa.RSAPublicKey):
            numbers = key.public_numbers()
            return cls("x509-svid", "RSA", x5c, n=_number(numbers.n), e=_number(numbers.e))
        return None


class SpiffeBundle(Document, frozen=True, rename=None):
    """SPIFFE bundle."""

    spiffe_sequence: Annotated[Count, Meta(description="Rises with every change of the roots.")]
    spiffe_refresh_hint: Annotated[Count, Meta(description="Seconds after which to read it again.")]
    keys: tuple[SpiffeKey, ...]

    @classmethod
    def of(cls, state: CAState) -> SpiffeBundle:
        """Build the bundle of a state."""
        keys = tuple(filter(None, (SpiffeKey.of(root.pem) for root in state.roots)))
        return cls(spiffe_sequence=state.roots_index, spiffe_refresh_hint=REFRESH_HINT, keys=keys)


async def get_bundle(node: NodeView, call: Call) -> Reply:
    """Return the roots as this server knows them, as a SPIFFE bundle."""
    check_ca(node, call)
    return _reply(node, call, await initialized(node, call))


def ready_bundle(node: NodeView, call: Call) -> Reply | None:
    """Return the reply of ``get_bundle`` if there is a root."""
    state = roots_now(node, call)
    return None if state is None else _reply(node, call, state)


def _reply(node: NodeView, call: Call, state: CAState) -> Reply:
    pretty = call.is_pretty(node)
    key = ("spiffe", *roots_key(state, pretty=pretty))
    return Reply(node.bodies.get(key, lambda: documents.render(SpiffeBundle.of(state), pretty=pretty)))


def _number(value: int, size: int = 0) -> str:
    """Encode an unsigned number in ``size`` bytes, or in as few as possible (RFC 7518 2)."""
    data = value.to_bytes(size or (value.bit_length() + 7) // 8, "big")
    return base64.urlsafe_b64encode(data).decode().rstrip("=")
