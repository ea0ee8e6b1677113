"""Keys of pods, as kubelets send them."""

from __future__ import annotations

import base64

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, padding, rsa

from caserver.pki.csr import sign_csr
from caserver.pki.keys import public_key_der


def proven(key, pod_uid):
    """Return the public key and its proof in base64, as before Kubernetes 1.36."""
    if isinstance(key, rsa.RSAPrivateKey):
        longest = padding.PSS(padding.MGF1(hashes.SHA256()), padding.PSS.MAX_LENGTH)
        proof = key.sign(pod_uid.encode(), longest, hashes.SHA256())
    elif isinstance(key, ec.EllipticCurvePrivateKey):
        proof = key.sign(pod_uid.encode(), ec.ECDSA(hashes.SHA256()))
    else:
        proof = key.sign(pod_uid.encode())
    return base64.b64encode(public_key_der(key.public_key())).decode(), base64.b64encode(proof).decode()


def stub_csr(key):
    """Return the empty CSR of later versions, in PEM."""
    return sign_csr(x509.CertificateSigningRequestBuilder().subject_name(x509.Name([])), key)
