"""Keys and signatures of JWTs."""

from __future__ import annotations

from typing import Any, cast

import pytest
from cryptography.hazmat.primitives.asymmetric import ec

from caserver.pki.host_proof import SKEW_MAX, checked_proof, make_proof
from caserver.pki.jws import NotVerified, key_id, key_of_pem, keys_of_set, signed, verified
from tests.testkit.builders import jwts, mesh
from tests.testkit.keys import ed25519_key, key_pem, private_key

CLAIMS = {"iss": "x"}
KEY, OTHER_KEY = (cast("ec.EllipticCurvePrivateKey", private_key(name)) for name in ("ec-256", "ec-256-b"))
NOW = 1_800_000_000


@pytest.mark.parametrize(
    ("key", "algorithm"),
    [("ec-256", "ES256"), ("ec-384", "ES384"), ("ec-521", "ES512"), ("rsa-2048", "RS256"), ("rsa-2048", "PS512")],
)
def test_the_type_of_a_key_decides_its_algorithms(key: str, algorithm: str):
    token = jwts.sign(CLAIMS, key, algorithm)
    right, others = (
        key_of_pem(jwts.public_pem(key)),
        [key_of_pem(jwts.public_pem(each)) for each in ("ec-256-b", "rsa-2048-b")],
    )

    assert verified(token, [*others, right]) == CLAIMS
    with pytest.raises(NotVerified, match="no known key"):
        verified(token, others)
    with pytest.raises(NotVerified, match="algorithm is not allowed"):
        verified(token, [right], allowed={"EdDSA"})


def test_an_ed25519_key_verifies():
    public = ed25519_key().public_key()
    key = {"kty": "OKP", "crv": "Ed25519", "x": jwts.encoded(public.public_bytes_raw()).decode()}

    assert verified(jwts.sign_with(ed25519_key(), CLAIMS, "EdDSA"), keys_of_set({"keys": [key]})) == CLAIMS


def test_the_named_key_of_a_set_counts():
    keys = keys_of_set({"keys": [jwts.jwk("ec-256", "a"), jwts.jwk("ec-256-b", "b")]})

    assert verified(jwts.sign(CLAIMS, kid="a"), keys) == CLAIMS
    assert verified(jwts.sign(CLAIMS), keys) == CLAIMS
    assert key_id(jwts.sign(CLAIMS, kid="a")) == "a"
    with pytest.raises(NotVerified):
        verified(jwts.sign(CLAIMS, kid="b"), keys)


ODD: list[Any] = [
    "text",
    None,
    {},
    {"kty": "oct"},
    {"kty": "EC", "crv": "secp256k1", "x": "AA", "y": "AA"},
    {"kty": "EC", "crv": 5, "x": [], "y": {}},
    {"kty": "RSA", "n": "AQAB", "e": "AQAB"},
    {"kty": ["EC"]},
    jwts.jwk("ec-256", "a", use="enc"),
    jwts.jwk("ec-256", "a") | {"key_ops": ["encrypt"]},
    jwts.jwk("ec-256", "a") | {"key_ops": 5},
    jwts.jwk("ec-256", "a", alg="RS256"),
    jwts.jwk("ec-256", "a", alg="none"),
    jwts.jwk("ec-256", "a") | {"alg": ["ES256"]},
    jwts.jwk("ec-256", "a") | {"kid": 5},
]


@pytest.mark.parametrize("odd", ODD, ids=str)
def test_other_keys_of_a_set_are_left_out(odd: object):
    assert [key.id for key in keys_of_set({"keys": [odd, jwts.jwk("ec-256-b", "b")]})] == ["b"]
    with pytest.raises(ValueError, match="no usable key"):
        keys_of_set({"keys": [odd]})


@pytest.mark.parametrize("secret", [{"kty": "oct", "k": "AAAA"}, jwts.jwk("rsa-2048", "a") | {"d": "AQAB"}], ids=str)
def test_a_set_with_a_secret_key_is_refused(secret: object):
    with pytest.raises(ValueError, match="a secret key"):
        keys_of_set({"keys": [secret, jwts.jwk("ec-256-b", "b")]})


@pytest.mark.parametrize("pem", ["", "x", key_pem("ec-256"), jwts.public_pem("ec-224")])
def test_other_texts_are_no_public_keys(pem: str):
    with pytest.raises(ValueError, match=r"is not a public key|has another type"):
        key_of_pem(pem)


@pytest.mark.parametrize(
    "token",
    [
        "",
        "a.b",
        "a.b.c",
        jwts.sign(CLAIMS) + "=",
        jwts.sign(CLAIMS) + ".x",
        jwts.sign(CLAIMS, crit=["b64"], b64=True),
        jwts.sign({"pad": "x" * 17_000}),
        jwts.forge(CLAIMS, "none"),
        jwts.forge(CLAIMS, "HS256", jwts.public_pem().encode()),
        jwts.sign_with(KEY, [1], "ES256"),
    ],
    ids=lambda token: token[:20],
)
def test_another_token_is_refused(token: str):
    with pytest.raises(NotVerified):
        verified(token, [key_of_pem(jwts.public_pem())])


def test_a_proof_holds_for_its_key_and_a_minute():
    proof = make_proof(KEY, NOW)

    assert checked_proof(proof, NOW + SKEW_MAX) == checked_proof(proof, NOW - SKEW_MAX)
    assert checked_proof(proof, NOW)[1] == NOW
    assert checked_proof(proof, NOW)[0] != checked_proof(make_proof(OTHER_KEY, NOW), NOW)[0]
    head, body, _ = proof.split(".")
    foreign = make_proof(OTHER_KEY, NOW).split(".")[2]
    for other, now in (
        (proof, NOW + SKEW_MAX + 1),
        (proof, NOW - SKEW_MAX - 1),
        (f"{head}.{body}.{foreign}", NOW),
        (signed({"aud": "another", "iat": NOW}, KEY), NOW),
        (signed({"aud": "caserver/join", "iat": True}, KEY), NOW),
        (jwts.sign({"aud": "caserver/join", "iat": NOW}), NOW),
    ):
        with pytest.raises(NotVerified):
            checked_proof(other, now)


@pytest.mark.timeout(5)
def test_a_private_rsa_key_in_a_proof_costs_no_time():
    number = jwts.encoded(b"\xff" * 4000).decode()  # cryptography needs minutes to find the factors
    proof = jwts.sign({"aud": "caserver/join", "iat": NOW}, jwk={"kty": "RSA", "n": number, "e": "AQAB", "d": number})

    with pytest.raises(NotVerified):
        checked_proof(proof, NOW)


def test_only_the_first_certificate_of_a_chain_must_be_readable() -> None:
    cut_off = "\n".join(mesh.root("ec-384").splitlines()[:3])

    assert key_of_pem(mesh.root("ec-256") + cut_off).key == KEY.public_key()
