"""The proof that a kubelet has a private key. Kubernetes before 1.36 sends it in place of a CSR."""

from __future__ import annotations

from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, padding
from cryptography.hazmat.primitives.serialization import load_der_public_key

from caserver.errors import InvalidCSR
from caserver.pki.csr import KEY_POLICY, allowed_key
from caserver.pki.keys import public_key_der

_PSS = padding.PSS(padding.MGF1(hashes.SHA256()), padding.PSS.AUTO)


def key_proven_by(public_key: bytes, proof: bytes, pod_uid: str) -> bytes:
    """Return a key (SubjectPublicKeyInfo, DER) if it is allowed and has signed the UID of the pod, or InvalidCSR."""
    try:
        key = allowed_key(load_der_public_key(public_key), "the request")
    except (ValueError, UnsupportedAlgorithm) as exc:
        raise InvalidCSR(f"PublicKey is no SubjectPublicKeyInfo of a supported type; {KEY_POLICY}") from exc
    try:
        if isinstance(key, ec.EllipticCurvePublicKey):
            key.verify(proof, pod_uid.encode(), ec.ECDSA(hashes.SHA256()))
        else:
            key.verify(proof, pod_uid.encode(), _PSS, hashes.SHA256())
    except (ValueError, InvalidSignature) as exc:
        raise InvalidCSR("Proof is no signature of the pod's UID by PublicKey; send the kubelet's proof") from exc
    return public_key_der(key)
