"""Read, write and check EC, RSA and ML-DSA keys.

``public_key_fault`` defines which keys may come from outside for a CA. An ML-DSA key of a CA is always generated here.
"""

from __future__ import annotations

import binascii
import hashlib

from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.hazmat.primitives.asymmetric.padding import PKCS1v15
from cryptography.hazmat.primitives.asymmetric.types import PublicKeyTypes
from cryptography.hazmat.primitives.serialization import (
    Encoding,
    NoEncryption,
    PrivateFormat,
    PublicFormat,
    load_pem_private_key,
)

from caserver.common.key_types import CURVES, MLDSA_KEYS, MLDSAPrivateKey, MLDSAPublicKey, PrivateKey
from caserver.common.text import pem
from caserver.common.text.fields import Secret
from caserver.errors import InvalidConfig
from caserver.pki.key_algorithm import MAX_KEY_PEM_CHARS, mldsa_bits, mldsa_seed, names_other_algorithm
from caserver.pki.post_quantum.parameters import name_of_key, type_and_bits

ClassicalPublicKey = ec.EllipticCurvePublicKey | rsa.RSAPublicKey
PublicKey = ClassicalPublicKey | MLDSAPublicKey

MIN_RSA_BITS = 2048
MAX_RSA_BITS = 8192  # longer keys cost every verifier milliseconds in each handshake
MIN_RSA_EXPONENT = 65537
MAX_RSA_EXPONENT = 2**31 - 1  # the limit of Go's crypto/rsa
STRONG_HASHES = (hashes.SHA256, hashes.SHA384, hashes.SHA512)  # of signatures that every verifier accepts

# SubjectPublicKeyInfo of a P-256 key up to the two coordinates of its uncompressed point.
P256_HEAD = bytes.fromhex("3059301306072a8648ce3d020106082a8648ce3d03010703420004")
P256_POINT_BYTES = 64
_HEADING = "error parsing private key"
_CONVERT = "convert it with `openssl pkey -in old.key -out root.key` and give the contents of root.key"
_UNREADABLE = (
    f"the PEM block contains no readable private key; {_CONVERT}. "
    "If that does not help, the key is damaged, or is an RSA key with more than two primes"
)
_UNSUPPORTED = "unsupported key type; give an EC (P-256, P-384, P-521) or RSA key"


def load_private_key(text: Secret, *, trusted: bool = False) -> PrivateKey:
    """Read a key in SEC1, PKCS#1 or PKCS#8 PEM; InvalidConfig explains a refusal without showing the text.

    ``trusted`` skips the slow check of RSA numbers for keys that this program generated or accepted before.
    """
    block = _private_block(text.reveal())
    try:
        # OpenSSL needs 6 s to validate an RSA key of 8192 bits and blocks every thread; ``_is_sound`` is fast.
        key = load_pem_private_key(block.encode(), password=None, unsafe_skip_rsa_key_validation=True)
    except (ValueError, TypeError, UnsupportedAlgorithm) as exc:  # no cause: its text may contain key bytes
        if bits := mldsa_bits(text):
            return _from_seed(text, bits)
        is_unsupported = isinstance(exc, UnsupportedAlgorithm) or names_other_algorithm(text)
        raise InvalidConfig(f"{_HEADING}: {_UNSUPPORTED if is_unsupported else _UNREADABLE}") from None
    if isinstance(key, MLDSAPrivateKey):
        return key
    if not isinstance(key, ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey):
        raise InvalidConfig(f"{_HEADING}: {_UNSUPPORTED}")
    fault = public_key_fault(key.public_key())
    if fault is not None:
        raise InvalidConfig(f"{_HEADING}: {fault}")
    if isinstance(key, rsa.RSAPrivateKey) and not trusted and not _is_sound(key):
        raise InvalidConfig(f"{_HEADING}: {_UNREADABLE}")
    return key


def _from_seed(text: Secret, bits: int) -> MLDSAPrivateKey:
    """Read an ML-DSA key that has its expanded form beside the seed. ``cryptography`` reads only a lone seed."""
    try:
        return MLDSA_KEYS[bits].from_seed_bytes(mldsa_seed(text))
    except ValueError:
        raise InvalidConfig(
            f'{_HEADING}: caserver reads an ML-DSA key only with its seed, in the form "seed" or "both" of RFC 9881'
        ) from None


def _is_sound(key: rsa.RSAPrivateKey) -> bool:
    """Return whether the numbers of an RSA key match and a test signature verifies."""
    numbers = key.private_numbers()
    p, q, public = numbers.p, numbers.q, numbers.public_numbers
    if p * q != public.n or numbers.iqmp * q % p != 1:
        return False
    for prime, exponent in ((p, numbers.dmp1), (q, numbers.dmq1)):
        if prime == 1 or numbers.d % (prime - 1) != exponent or exponent * public.e % (prime - 1) != 1:
            return False
    try:
        key.public_key().verify(key.sign(b"", PKCS1v15(), hashes.SHA256()), b"", PKCS1v15(), hashes.SHA256())
    except ValueError, InvalidSignature:
        return False
    return True


def _private_block(text: str) -> str:
    if len(text) > MAX_KEY_PEM_CHARS:
        raise InvalidConfig(
            f"{_HEADING}: the text has more than {MAX_KEY_PEM_CHARS} characters; give one private key in PEM"
        )
    labels = [each.label for each in pem.blocks(text) if each.label != "EC PARAMETERS"]
    if labels and set(labels).isdisjoint(pem.KEY_LABELS):
        raise InvalidConfig(f"{_HEADING}: unknown PEM block type for signing key: {labels[0]}")
    try:
        return pem.private_key(text)
    except pem.EncryptedKey as exc:
        raise InvalidConfig(f"{_HEADING}: {exc}; {_CONVERT}") from None
    except ValueError as exc:
        raise InvalidConfig(f"{_HEADING}: {exc}{pem.path_hint(text)}") from None


def public_key_fault(key: object) -> str | None:
    """Return why a CA must not use this key, or None."""
    if isinstance(key, ec.EllipticCurvePublicKey):
        known = {curve.name for curve in CURVES.values()}
        return None if key.curve.name in known else f"curve {key.curve.name} is not P-224, P-256, P-384 or P-521"
    if isinstance(key, rsa.RSAPublicKey):
        return rsa_fault(key)
    return _UNSUPPORTED


def rsa_fault(key: rsa.RSAPublicKey) -> str | None:
    """Return why an RSA key is refused, or None."""
    if not MIN_RSA_BITS <= key.key_size <= MAX_RSA_BITS:
        return f"an RSA key of {key.key_size} bits is not between {MIN_RSA_BITS} and {MAX_RSA_BITS} bits"
    exponent = key.public_numbers().e
    if not MIN_RSA_EXPONENT <= exponent <= MAX_RSA_EXPONENT or exponent % 2 == 0:
        return f"the RSA public exponent is not an odd number between {MIN_RSA_EXPONENT} and {MAX_RSA_EXPONENT}"
    return None


def pkcs8_pem(key: PrivateKey) -> Secret:
    """Encode the key as unencrypted PKCS#8 PEM."""
    return Secret(key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption()).decode())


def sec1_pem(key: PrivateKey) -> str:
    """Encode the key as ``EC PRIVATE KEY`` or ``RSA PRIVATE KEY``, the form of Consul's leaf answers."""
    return key.private_bytes(Encoding.PEM, PrivateFormat.TraditionalOpenSSL, NoEncryption()).decode()


def service_key(key: PrivateKey) -> tuple[str, bytes]:
    """Return a new key as PEM, and its public key (SubjectPublicKeyInfo, DER). P-256 has SEC1, and ML-DSA has PKCS#8."""
    if not is_ec(key):
        return pkcs8_pem(key).reveal(), public_key_der(key.public_key())
    der = key.private_bytes(Encoding.DER, PrivateFormat.TraditionalOpenSSL, NoEncryption())
    return encode_pem("EC PRIVATE KEY", der), P256_HEAD + der[-P256_POINT_BYTES:]  # SEC1 ends with the public point


def encode_pem(label: str, der: bytes) -> str:
    """Return a PEM block with a final newline."""
    return pem.Block(label, binascii.b2a_base64(der, newline=False).decode()).pem


def key_info(public_key: object) -> tuple[str, int]:
    """Return the key type (``ec``, ``rsa`` or ``mldsa``) and its bits; InvalidConfig with Consul's text for other types."""
    if isinstance(public_key, ec.EllipticCurvePublicKey):
        return "ec", public_key.curve.key_size
    if isinstance(public_key, rsa.RSAPublicKey):
        return "rsa", public_key.key_size
    if isinstance(public_key, MLDSAPublicKey):
        return type_and_bits(name_of_key(public_key_der(public_key)))
    raise InvalidConfig("error extracting root key info: unsupported key type")


def public_key_der(public_key: PublicKeyTypes) -> bytes:
    """Encode the key as SubjectPublicKeyInfo in DER."""
    return public_key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)


def subject_key_id(public_key: PublicKey) -> bytes:
    """Return the SHA-256 of the SubjectPublicKeyInfo, as Consul does (RFC 5280 4.2.1.2 allows any method)."""
    return hashlib.sha256(public_key_der(public_key)).digest()


def colon_hex(value: bytes) -> str:
    """Format bytes as lower-case hex with colons between them."""
    return value.hex(":")


def is_ec(key: PrivateKey) -> bool:
    """Return whether the key is an elliptic-curve key."""
    return isinstance(key, ec.EllipticCurvePrivateKey)


def is_mldsa(key: object) -> bool:
    """Return whether a private or public key is an ML-DSA key."""
    return isinstance(key, MLDSAPrivateKey | MLDSAPublicKey)


def root_hash(key: PrivateKey | PublicKey) -> hashes.SHA256 | hashes.SHA384 | hashes.SHA512:
    """Return the hash for a self-signed root: SHA-384 for P-384, SHA-512 for P-521, otherwise SHA-256."""
    if isinstance(key, ec.EllipticCurvePrivateKey | ec.EllipticCurvePublicKey):
        if key.curve.key_size == 384:  # noqa: PLR2004 - the name of the curve
            return hashes.SHA384()
        if key.curve.key_size == 521:  # noqa: PLR2004 - the name of the curve
            return hashes.SHA512()
    return hashes.SHA256()
