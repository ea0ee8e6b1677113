"""Signatures of JSON Web Tokens (JWT): which keys count, and which of them signed a token.

The type of a key decides its algorithms, so no token can choose `none` or an HMAC with a public key as its secret. Claims are
not checked here. Only this module uses PyJWT. It is loaded for the first key or token, because most servers never need it.
"""

from __future__ import annotations

import base64
import binascii
from collections.abc import Collection, Iterable, Mapping
from functools import cache, lru_cache
from typing import TYPE_CHECKING, Any, NamedTuple

from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import load_der_public_key, load_pem_public_key
from msgspec import Struct
from msgspec.json import encode

from caserver.common.key_types import PrivateKey
from caserver.common.text import pem, untrusted_json
from caserver.common.text.given_jwt import COMPACT, TOKEN_MAX
from caserver.common.text.quoting import first_few, printable
from caserver.pki.certificates import read_first
from caserver.pki.keys import public_key_der, rsa_fault

if TYPE_CHECKING:
    from jwt.algorithms import Algorithm

_RSA = ("RS256", "RS384", "RS512", "PS256", "PS384", "PS512")
_READERS = {"EC": "ES256", "OKP": "EdDSA", "RSA": "RS256"}  # type of a JWK -> an algorithm whose class reads it
_CURVES = {"secp256r1": "ES256", "secp384r1": "ES384", "secp521r1": "ES512"}
USABLE_KEYS = "RSA of 2048 bits or more, P-256, P-384, P-521 or Ed25519"
ALGORITHMS = frozenset({*_RSA, *_CURVES.values(), "EdDSA"})
# Members of a JWK that hold no secret.
_PUBLIC = {"kty", "use", "key_ops", "alg", "kid", "x5u", "x5c", "x5t", "x5t#S256", "crv", "x", "y", "n", "e"}


class NotVerified(ValueError):
    """The token is not a JWT that one of the keys signed. The text is for logs and quotes nothing of the token."""


class UnknownKey(NotVerified):
    """The token has the form of a JWT, but none of the keys has signed it."""


class VerifyingKey(Struct, frozen=True):
    """A public key, and the algorithms of the signatures that it verifies."""

    key: ec.EllipticCurvePublicKey | rsa.RSAPublicKey | ed25519.Ed25519PublicKey
    algorithms: frozenset[str]
    id: str = ""  # `kid`; empty: the key may have signed any token


class _Parts(NamedTuple):
    header: Mapping[str, object]  # `alg` and `kid` are texts
    payload: bytes
    signature: bytes
    signed: bytes


def key_of_pem(text: str) -> VerifyingKey:
    """Return the key of a PEM public key or certificate; ValueError says why it is refused."""
    try:
        data = "".join(each.pem for each in pem.blocks(text))
        is_certificate = pem.has_certificate(text)
        key = read_first(data).public_key() if is_certificate else load_pem_public_key(data.encode())
    except ValueError, UnsupportedAlgorithm:
        raise ValueError("is not a public key or certificate in PEM") from None
    return _verifying(key)


def keys_of_pem(text: str) -> tuple[VerifyingKey, ...]:
    """Like ``key_of_pem``, but return every public key of a file such as Kubernetes' `sa.pub`. Of a chain, only the first counts."""
    keys = [each.pem for each in pem.blocks(text) if each.label.endswith("PUBLIC KEY")]
    return tuple(map(key_of_pem, keys if keys[1:] and not pem.has_certificate(text) else [text]))


@lru_cache(maxsize=512)
def key_of_der(der: bytes, named: str = "") -> VerifyingKey:
    """Return the key of a SubjectPublicKeyInfo; ValueError says why it is refused."""
    try:
        key = _verifying(load_der_public_key(der))
    except UnsupportedAlgorithm:
        raise ValueError("is not a public key") from None
    return VerifyingKey(key.key, key.algorithms, named)


def der_of_jwk(given: Mapping[str, object]) -> bytes | None:
    """Return the SubjectPublicKeyInfo of a JWK, whatever its use; None if it has no usable public key."""
    key = _key_of_set({**given, "use": "sig"})
    return None if key is None else public_key_der(key.key)


def public_jwk(der: bytes) -> dict[str, str]:
    """Return the members of a JWK that describe an RSA or EC key (RFC 7518 6); ValueError if no name fits its curve."""
    key = load_der_public_key(der)
    if isinstance(key, rsa.RSAPublicKey):
        return {"kty": "RSA", "n": _number(key.public_numbers().n), "e": _number(key.public_numbers().e)}
    if not isinstance(key, ec.EllipticCurvePublicKey) or key.curve.name not in _CURVES:
        raise ValueError("has another type than RSA, P-256, P-384 or P-521")
    size, point = (key.key_size + 7) // 8, key.public_numbers()
    return {"kty": "EC", "crv": f"P-{key.key_size}", "x": _number(point.x, size), "y": _number(point.y, size)}


def _number(value: int, size: int = 0) -> str:
    """Encode an unsigned number in ``size`` bytes, or in as few as possible (RFC 7518 2)."""
    return _encoded(value.to_bytes(size or (value.bit_length() + 7) // 8, "big")).decode()


def _encoded(data: bytes) -> bytes:
    return base64.urlsafe_b64encode(data).rstrip(b"=")


def keys_of_set(document: object) -> tuple[VerifyingKey, ...]:
    """Return the usable keys of a decoded JWK set; ValueError if there are none. Keys for encryption are left out."""
    if isinstance(document, dict) and "jwks_uri" in document and "keys" not in document:
        raise ValueError('is not a JWK set, but the discovery document of an issuer; use the URL in its "jwks_uri"')
    keys = document.get("keys") if isinstance(document, dict) else None
    if not isinstance(keys, list):
        raise ValueError('is not a JWK set: {"keys": [...]}')  # noqa: TRY004 - the type of a foreign document
    if any(isinstance(each, dict) and each.keys() & {"d", "k"} for each in keys):
        raise ValueError("has a secret key; only public keys belong there")
    found = tuple(key for each in _for_signatures(keys) if (key := _key_of_set(each)) is not None)
    if not found:
        raise ValueError(f"has no usable key: {USABLE_KEYS}, for signatures")
    return found


def unusable_keys(document: Mapping[str, Any]) -> str:
    """Name the keys for signatures that ``keys_of_set`` leaves out of a set that it accepts; empty if there are none."""
    found = (each for each in _for_signatures(document["keys"]) if isinstance(each, dict))
    left = (each for each in found if each.get("use", "sig") == "sig" and _key_of_set(each) is None)
    return first_few(
        [f'"{printable(str(each["kid"])[:100])}"' if "kid" in each else "one without kid" for each in left]
    )


def _for_signatures(keys: list[Any]) -> list[Any]:
    """Give the JWT keys of a SPIFFE bundle the ordinary use. Beside ordinary keys they are for others, and stay as they are."""
    entries = [each for each in keys if isinstance(each, dict)]
    if any(each.get("use", "sig") == "sig" for each in entries):
        return keys
    return [{**each, "use": "sig"} if each.get("use") == "jwt-svid" else each for each in entries]


def public_set(document: Mapping[str, object]) -> dict[str, object]:
    """Return a JWK set with only the members that are known to be public."""
    keys = document.get("keys")
    found = [each for each in keys if isinstance(each, dict)] if isinstance(keys, list) else []
    found = _for_signatures(found)
    return {"keys": [{name: value for name, value in each.items() if name in _PUBLIC} for each in found]}


def _key_of_set(given: object) -> VerifyingKey | None:
    # Anybody can send a private RSA key in a proof. It would take minutes to read one without its factors.
    if not isinstance(given, dict) or given.get("use", "sig") != "sig" or "d" in given:
        return None
    from jwt import PyJWTError  # noqa: PLC0415 - see above

    algorithm, named, uses = given.get("alg"), given.get("kid", ""), given.get("key_ops", ["verify"])
    if not isinstance(algorithm, str | None) or not isinstance(named, str) or not isinstance(uses, list):
        return None
    try:
        key = _verifying(_verifiers()[_READERS[given["kty"]]].from_jwk(given))
    except PyJWTError, KeyError, ValueError, TypeError, UnsupportedAlgorithm:
        return None
    algorithms = key.algorithms & {algorithm} if algorithm else key.algorithms
    return VerifyingKey(key.key, algorithms, named) if algorithms and "verify" in uses else None


def _verifying(key: object) -> VerifyingKey:
    if isinstance(key, rsa.RSAPublicKey):
        if (fault := rsa_fault(key)) is not None:
            raise ValueError(f"is not accepted: {fault}")
        return VerifyingKey(key, frozenset(_RSA))
    if isinstance(key, ec.EllipticCurvePublicKey) and key.curve.name in _CURVES:
        return VerifyingKey(key, frozenset({_CURVES[key.curve.name]}))
    if isinstance(key, ed25519.Ed25519PublicKey):
        return VerifyingKey(key, frozenset({"EdDSA"}))
    raise ValueError("has another type than RSA, P-256, P-384, P-521 or Ed25519")


def key_id(token: str) -> str:
    """Return the ID of the key that the token names, empty if it names none; NotVerified if it is not a JWT."""
    return str(_parts(token).header.get("kid", ""))


def unverified(token: str) -> tuple[Mapping[str, object], Mapping[str, object]]:
    """Return header and claims of a token, to choose the keys for ``verified``; NotVerified if it is not a JWT."""
    parts = _parts(token)
    return parts.header, _object(parts.payload)


def verified(
    token: str, keys: Iterable[VerifyingKey], *, allowed: Collection[str] = ALGORITHMS
) -> Mapping[str, object]:
    """Return the claims of a token that one of ``keys`` signed with an ``allowed`` algorithm; NotVerified otherwise."""
    parts = _parts(token)
    algorithm, named = parts.header["alg"], parts.header.get("kid")
    if algorithm not in allowed or algorithm not in ALGORITHMS:
        raise NotVerified("its algorithm is not allowed")
    verifier = _verifiers()[str(algorithm)]
    for each in keys:
        if algorithm not in each.algorithms or (each.id and named and each.id != named):
            continue
        if verifier.verify(parts.signed, verifier.prepare_key(each.key), parts.signature):
            return _object(parts.payload)
    raise UnknownKey("no known key signed it")


@cache
def _verifiers() -> Mapping[str, Algorithm]:
    from jwt.algorithms import get_default_algorithms  # noqa: PLC0415 - see above

    return get_default_algorithms()


def proven(token: str) -> tuple[bytes, Mapping[str, object]]:
    """Return the public key (DER) in the header of a token that ``signed`` made, and the claims; NotVerified otherwise.

    It proves only that the sender has that key. The caller must know whose key it is.
    """
    key = _key_of_set(_parts(token).header.get("jwk"))
    if key is None or not isinstance(key.key, ec.EllipticCurvePublicKey):
        raise NotVerified("it holds no usable key")
    return public_key_der(key.key), verified(token, [key])


def signed(claims: Mapping[str, object], key: ec.EllipticCurvePrivateKey) -> str:
    """Return a JWT that is signed by a P-256 key and holds its public key."""
    from jwt import Key, PyJWS  # noqa: PLC0415 - see above
    from jwt.algorithms import ECAlgorithm  # noqa: PLC0415

    public = ECAlgorithm.to_jwk(key.public_key(), as_dict=True)
    return PyJWS().encode(encode(claims), Key.load(key, "ES256"), headers={"jwk": public})


class Signer:
    """Signs tokens that name their key. The header is encoded only once."""

    def __init__(self, key: PrivateKey, algorithm: str, named: str) -> None:
        self._key, self._algorithm = key, _verifiers()[algorithm]
        self._header = _encoded(encode({"alg": algorithm, "kid": named, "typ": "JWT"}))

    def sign(self, claims: Mapping[str, object]) -> str:
        """Return the token in its compact form."""
        content = b"%b.%b" % (self._header, _encoded(encode(claims)))
        return (b"%b.%b" % (content, _encoded(self._algorithm.sign(content, self._key)))).decode()


def _parts(token: str) -> _Parts:
    if len(token) > TOKEN_MAX:
        raise NotVerified(f"it has more than {TOKEN_MAX} characters")
    match = COMPACT.fullmatch(token)
    if match is None:
        raise NotVerified("it is not a JWT")
    header, payload, signature = map(_decoded, match.groups())
    given = _object(header)
    if given.keys() & {"crit", "b64"}:  # extensions that change the meaning of a token
        raise NotVerified("its header has extensions that are not supported")
    if not isinstance(given.get("alg"), str) or not isinstance(given.get("kid", ""), str):
        raise NotVerified("its header is not valid")
    return _Parts(given, payload, signature, token.rpartition(".")[0].encode())


def _decoded(part: str) -> bytes:
    try:
        return base64.b64decode(part + "=" * (-len(part) % 4), altchars=b"-_", validate=True)
    except binascii.Error:
        raise NotVerified("it is not a JWT") from None


def _object(data: bytes) -> Mapping[str, object]:
    try:
        found = untrusted_json.decode(data.decode())
    except ValueError:  # also for invalid UTF-8
        found = None
    if not isinstance(found, dict):
        raise NotVerified("it does not hold JSON objects")
    return found
