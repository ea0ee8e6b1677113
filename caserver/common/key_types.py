"""The types of private keys, with their curves and parameter sets."""

from __future__ import annotations

from cryptography.hazmat.primitives.asymmetric import ec, mldsa, rsa

MLDSAPrivateKey = mldsa.MLDSA44PrivateKey | mldsa.MLDSA65PrivateKey | mldsa.MLDSA87PrivateKey
MLDSAPublicKey = mldsa.MLDSA44PublicKey | mldsa.MLDSA65PublicKey | mldsa.MLDSA87PublicKey
ClassicalKey = ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey
PrivateKey = ClassicalKey | MLDSAPrivateKey

CURVES: dict[int, ec.EllipticCurve] = {
    224: ec.SECP224R1(),
    256: ec.SECP256R1(),
    384: ec.SECP384R1(),
    521: ec.SECP521R1(),
}
MLDSA_KEYS: dict[int, type[MLDSAPrivateKey]] = {  # by the number of the parameter set of FIPS 204
    44: mldsa.MLDSA44PrivateKey,
    65: mldsa.MLDSA65PrivateKey,
    87: mldsa.MLDSA87PrivateKey,
}
