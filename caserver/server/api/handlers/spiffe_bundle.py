"""``/.well-known/spiffe-bundle``: the roots and the keys of JWT-SVIDs as a SPIFFE bundle, for other trust domains.

The format is a JWK set (RFC 7517) as in SPIFFE Trust Domain and Bundle 4, X509-SVID 6.1 and JWT-SVID 6.1.
"""

from __future__ import annotations

import base64
from contextlib import suppress
from typing import Annotated, Literal

import structlog
from cryptography.hazmat.primitives.serialization import Encoding
from msgspec import UNSET, Meta, UnsetType, convert

from caserver.common.awaiting import wait_at_most
from caserver.errors import Conflict, NotInitialized
from caserver.pki import omitted_roots
from caserver.pki.certificates import load_certificate, public_key_der
from caserver.pki.jws import public_jwk
from caserver.pki.jwt_svid import key_set
from caserver.server.api.call import Call, NodeView, Reply
from caserver.server.api.documents import ca as documents
from caserver.server.api.documents.ca import Count, Document
from caserver.server.api.freshness import initialized, is_fresh
from caserver.server.api.handlers.connect_ca import check_ca, roots_key, roots_now
from caserver.server.raft.ports import Leadership
from caserver.server.state.machine.federation_apply import sequence_of
from caserver.server.state.stored.model import CAState
from caserver.server.state.views import partner_views

_Number = Annotated[str, Meta(description="Unsigned number, base64url.")] | UnsetType

_log = structlog.get_logger("caserver.api")


class SpiffeKey(Document, frozen=True, rename=None):
    """Root certificate with its key, or key of JWT-SVIDs."""

    use: Literal["x509-svid", "jwt-svid"]
    kty: Literal["EC", "RSA"]
    x5c: tuple[str] | UnsetType = UNSET
    kid: str | UnsetType = UNSET
    crv: str | UnsetType = UNSET
    x: _Number = UNSET
    y: _Number = UNSET
    n: _Number = UNSET
    e: _Number = UNSET

    @classmethod
    def of(cls, pem: str) -> SpiffeKey | None:
        """Build the document of a root certificate; None if its key is on P-224."""
        certificate = load_certificate(pem)
        x5c = [base64.b64encode(certificate.public_bytes(Encoding.DER)).decode()]
        with suppress(ValueError):
            return convert({"use": "x509-svid", "x5c": x5c, **public_jwk(public_key_der(certificate))}, cls)
        return None


class SpiffeBundle(Document, frozen=True, rename=None):
    """SPIFFE bundle."""

    spiffe_sequence: Annotated[Count, Meta(description="Rises with every change of the keys, and never falls.")]
    spiffe_refresh_hint: Annotated[Count, Meta(description="Seconds after which to read it again.")]
    keys: tuple[SpiffeKey, ...]

    @classmethod
    def of(cls, state: CAState, sequence: int) -> SpiffeBundle:
        """Build the bundle of a state."""
        roots = filter(None, (SpiffeKey.of(root.pem) for root in state.roots))
        jwt_keys = convert(key_set(state.jwt.published if state.jwt else (), "jwt-svid"), list[SpiffeKey])
        return cls(spiffe_sequence=sequence, spiffe_refresh_hint=partner_views.REFRESH_HINT, keys=(*roots, *jwt_keys))


async def get_bundle(node: NodeView, call: Call) -> Reply:
    """Return the roots and the public keys for JWT-SVIDs in the standard format of a SPIFFE bundle.

    The leader confirms the answer if the cluster has partners or JWT keys. The format has no form for an ML-DSA root, so
    the answer is 409 while the cluster trusts one. A P-224 root is left out, and ``X-Caserver-Omitted-Roots`` has its ID.
    """
    check_ca(node, call)
    if (reply := _reply(node, call, await initialized(node, call))) is None:
        await wait_at_most(node.clock, node.settings().rpc_hold_timeout, node.log.changed(_sequence, None))
        reply = _reply(node, call, node.log.state)
    if reply is None:
        raise NotInitialized.yet("the restored CA has no sequence number yet")
    return reply


def ready_bundle(node: NodeView, call: Call) -> Reply | None:
    """Return the reply of ``get_bundle`` if it would not wait.

    With partners or JWT keys, a server that lags must not answer: its number would be lower, and its keys withdrawn.
    """
    state = roots_now(node, call)
    if state is None or partner_views.bundle_refusal(state):
        return None
    if (state.federation or state.jwt) and not is_fresh(node, call.options):
        return None
    return _reply(node, call, state)


def _sequence(state: CAState, _leadership: Leadership) -> int | None:
    return sequence_of(state)


def _reply(node: NodeView, call: Call, state: CAState) -> Reply | None:
    if refusal := partner_views.bundle_refusal(state):
        raise Conflict(refusal)
    if (sequence := sequence_of(state)) is None:
        return None
    if call.options.token is None:  # otherwise an operator exports it
        node.receipts.note_bundle_read()
    pretty = call.is_pretty(node)
    key = ("spiffe", sequence, *roots_key(state, pretty=pretty))
    omitted = partner_views.omitted_roots(state)

    def render() -> bytes:
        if omitted:  # once for each version of the bundle, because its readers ignore the header
            _log.warning("the SPIFFE bundle is incomplete", reason=omitted_roots.omission(omitted))
        return documents.render(SpiffeBundle.of(state, sequence), pretty=pretty)

    return Reply(node.bodies.get(key, render), {omitted_roots.HEADER: ",".join(omitted)} if omitted else {})
