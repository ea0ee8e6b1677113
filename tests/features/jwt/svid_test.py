"""The rules of SPIFFE for IDs, for the certificates of peers, and for JWT-SVIDs."""

from __future__ import annotations

import base64
import json
from datetime import UTC, datetime

import pytest

from caserver.client.leaf import TrustBundle
from caserver.errors import InvalidRequest
from caserver.pki import diagnosis, jws
from caserver.pki.jwt_svid import LEEWAY, checked_audiences, key_set, validated
from caserver.pki.spiffe import domain_of
from caserver.pki.x509_svid import svid_id
from tests.testkit.doubles.partners import Domain, TokenKey

A, OUR_KEY = Domain("a.example"), TokenKey()
WEB, NOW = "spiffe://ours.example/web", 1000
KEYS = {"ours.example": [OUR_KEY.public], "a.example": [A.jwt.public]}


@pytest.mark.parametrize("uri", ["spiffe://a.example/db", "SPIFFE://A.example/x/.y/z..", "spiffe://a.example/a%20b"])
def test_the_id_of_a_workload_has_a_domain(uri):
    assert domain_of(uri) == "a.example"


@pytest.mark.parametrize(
    "rest", ["a", "a/", "a/b/", "a//b", "a/./b", "a/b/..", "a:1/b", "u@a/b", "/b", "a/b?c", "a/b#c", "a/b\n", "ä/b"]
)
def test_other_texts_have_none(rest):
    assert domain_of(f"spiffe://{rest}") is None


def test_an_id_has_a_scheme_and_a_limit():
    assert domain_of("https://a/b") is domain_of("spiffe://a/" + "b" * 2048) is None


def test_a_leaf_has_its_id():
    assert svid_id(A.leaf().chain[0]) == "spiffe://a.example/db"


@pytest.mark.parametrize("der", [None, b"junk", A.root, A.leaf("https://a.example/db").chain[0]], ids=range(4))
def test_other_certificates_have_none(der):
    with pytest.raises(ValueError, match="no SPIFFE ID"):
        svid_id(der)


@pytest.mark.parametrize("options", [{"is_ca": True}, {"usage": "key_cert_sign"}, {"usage": "crl_sign"}], ids=str)
def test_a_certificate_that_may_sign_is_no_leaf(options):
    leaf = A.leaf("spiffe://a.example/ns/default/dc/dc1/svc/db", **options)
    root = diagnosis.Root("", TrustBundle("", (A.root,)).pem, None, "", active=True)

    with pytest.raises(ValueError, match="that of a CA"):
        svid_id(leaf.chain[0])
    (check,) = diagnosis.check_certificate(leaf.chain_pem, diagnosis.TrustBundle(A.name, (root,)), datetime.now(UTC))
    assert check.remedy


@pytest.mark.parametrize(
    "claims", [{}, {"aud": ["x", "db"]}, {"exp": NOW - LEEWAY + 0.5}, {"nbf": NOW + LEEWAY}], ids=str
)
def test_a_valid_token_has_id_and_claims(claims):
    subject, found = validated(OUR_KEY.token(WEB, **claims), "db", KEYS, NOW)

    assert subject == WEB
    assert found.items() >= claims.items()


@pytest.mark.parametrize(
    ("claims", "reason"),
    [
        ({"sub": "web"}, "no SPIFFE ID"),
        ({"sub": 7}, "no SPIFFE ID"),
        ({"sub": "spiffe://b.example/web"}, "no bundle"),
        ({"sub": "spiffe://a.example/web"}, "no known key"),
        ({"exp": None}, "expiry"),
        ({"exp": "never"}, "expiry"),
        ({"exp": NOW - LEEWAY}, "expired"),
        ({"nbf": NOW + LEEWAY + 1}, "not valid yet"),
        ({"aud": "db2"}, "another audience"),
        ({"aud": None}, "it has no aud"),
        ({"nbf": "1"}, "its nbf is not a number"),
    ],
    ids=str,
)
def test_an_invalid_token_is_refused(claims, reason):
    with pytest.raises(jws.NotVerified, match=reason):
        validated(OUR_KEY.token(WEB, **claims), "db", KEYS, NOW)


@pytest.mark.parametrize(
    ("header", "reason"),
    [({"alg": each}, "algorithm") for each in ("none", "HS256", "EdDSA")] + [({"alg": "ES256", "typ": "at"}, "type")],
    ids=str,
)
def test_a_token_with_another_header_is_refused(header, reason):
    first = base64.urlsafe_b64encode(json.dumps(header).encode()).decode().rstrip("=")

    with pytest.raises(jws.NotVerified, match=reason):
        validated(f"{first}.{OUR_KEY.token(WEB).partition('.')[2]}", "db", KEYS, NOW)


def test_a_key_set_names_use_and_id():
    (key,) = key_set([OUR_KEY.public], "jwt-svid")

    assert (key["use"], key["kid"], jws.der_of_jwk(key)) == ("jwt-svid", "k1", OUR_KEY.public.der)


def test_each_audience_counts_once():
    assert checked_audiences(["b", "a", "b"]) == ("b", "a")


@pytest.mark.parametrize("audiences", [[], [""], [*"abcdefghi"], ["a" * 513], ["a\n"], ["ä"]], ids=range(6))
def test_unusable_audiences_are_refused(audiences):
    with pytest.raises(InvalidRequest):
        checked_audiences(audiences)
