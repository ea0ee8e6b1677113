"""Claims that an auth method names."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from caserver.errors import InvalidRequest
from caserver.pki.jws import NotVerified
from caserver.server.acl.auth_methods import KEYS_MAX, VALUE_MAX, check_claims, check_config, values_of
from caserver.server.state.stored.login import JWTConfig

CLAIMS = {"a": ["x", {"b/c": 7}], "a/b": "y", "": {"": True}}


@pytest.mark.parametrize(
    ("path", "text"),
    [
        ("/a/0", "x"),
        ("/a/1/b~1c", "7"),
        ("a/b", "y"),
        ("//", "true"),
        ("/a/00", None),
        ("/a/2", None),
        ("/a/" + "9" * 5000, None),
        ("/a/0/x", None),
    ],
    ids=lambda each: str(each)[:10],
)
def test_a_path_leads_into_objects_and_lists(path: str, text: str | None):
    found = values_of(CLAIMS, JWTConfig(claim_mappings={path: "name"}))

    assert found.texts.get("name") == text


def is_accepted(times, now, **leeways):
    seconds = {f"{name}_leeway": value * 10**9 for name, value in leeways.items()}
    config = JWTConfig(bound_issuer="issuer", bound_audiences=("ca",), **seconds)
    try:
        check_claims({"iss": "issuer", "aud": "ca", **times}, config, now)
    except NotVerified:
        return False
    return True


@pytest.mark.parametrize(
    ("times", "leeways", "first", "last"),
    [
        ({"iat": 1000, "exp": 2000}, {}, 940, 2060),
        ({"iat": 1000, "nbf": 1500, "exp": 2000}, {}, 1440, 2060),
        ({"iat": 1500, "nbf": 1000, "exp": 2000}, {}, 1440, 2060),
        ({"iat": 1000, "exp": 2000}, {"clock_skew": 5}, 995, 2005),
        ({"iat": 1000, "exp": 2000}, {"clock_skew": -1}, 1000, 2000),
        ({"iat": 1000}, {}, 940, 1210),
        ({"nbf": 1000.5}, {}, 940.5, 1210.5),
        ({"iat": 1000, "nbf": 1100}, {"expiration": 10}, 1040, 1170),
        ({"exp": 2000}, {}, 1790, 2060),
        ({"exp": 2000}, {"not_before": 10}, 1930, 2060),
    ],
)
def test_a_jwt_counts_from_its_beginning_to_its_end(times, leeways, first, last):
    found = [is_accepted(times, now, **leeways) for now in (first - 0.1, first, last, last + 0.1)]

    assert found == [False, True, True, False]


@pytest.mark.parametrize("times", [{}, {"exp": "100"}, {"exp": True}, {"iat": [0], "exp": 100}])
def test_a_jwt_without_numbers_as_times_never_counts(times):
    assert not is_accepted(times, 1)


VALID = JWTConfig(bound_issuer="issuer", bound_audiences=("ca",), jwks_url="https://keys.test/set")


@pytest.mark.parametrize("url", ["https://keys.test:8443/set", "http://localhost/set", "http://[::1]/set"])
def test_keys_may_come_by_https_or_from_this_machine(url):
    check_config(replace(VALID, jwks_url=url))


@pytest.mark.parametrize(
    "url",
    [
        "http://keys.test/set",
        "ftp://localhost/set",
        "https:///set",
        "https://user@keys.test/set",
        "https://keys.test:port/set",
        "https://keys.test/a set",
        "https://keys.test/a\nset",
    ],
)
def test_other_urls_of_keys_are_refused(url):
    with pytest.raises(InvalidRequest, match="use an https URL without a user"):
        check_config(replace(VALID, jwks_url=url))


@pytest.mark.parametrize(
    ("changes", "said"),
    [
        ({"bound_audiences": ()}, "BoundAudiences must be set"),
        (
            {"jwks_url": "http://keys.test", "bound_audiences": (), "jwt_supported_algs": ("HS256", "none")},
            "JWKSURL: .*\nBoundAudiences .*\nInvalid supported algorithm: HS256, none$",
        ),
        ({"jwks_ca_cert": "text"}, "JWKSCACert"),
        ({"jwks_url": "", "jwks": {"keys": "text"}}, "Method: JWKS "),
        ({"jwks_url": "", "jwt_validation_pub_keys": ("text",) * KEYS_MAX}, "error parsing public key"),
        ({"jwks_url": "", "jwt_validation_pub_keys": ("text",) * (KEYS_MAX + 1)}, "more than 10 keys"),
    ],
)
def test_an_unsafe_or_unusable_configuration_is_refused(changes, said):
    with pytest.raises(InvalidRequest, match=said):
        check_config(replace(VALID, **changes))


@pytest.mark.parametrize(
    ("bound", "claims", "said"),
    [("", {"iss": "other"}, "set BoundIssuer"), ("", {"iss": None}, "set BoundIssuer"), ("issuer", {}, "oidc_issuer")],
)
def test_a_jwt_has_an_issuer_exactly_if_the_method_has_one(bound, claims, said):
    with pytest.raises(NotVerified, match=said):
        check_claims({"aud": "ca", "exp": 10, **claims}, replace(VALID, bound_issuer=bound), 0)


def test_one_audience_of_several_is_enough():
    check_claims({"iss": "issuer", "aud": ["other", "ca"], "exp": 10}, VALID, 0)

    with pytest.raises(NotVerified, match="none of its audiences"):
        check_claims({"iss": "issuer", "aud": ["other"], "exp": 10}, VALID, 0)


def test_a_claim_is_a_short_text_or_a_whole_number():
    config = JWTConfig(list_claim_mappings={"a~1": "plain", "/b~0": "path"})

    found = values_of({"a~1": "text", "b~": ["x" * VALUE_MAX, 2**63 - 1]}, config)

    assert found.lists == {"plain": ("text",), "path": ("x" * VALUE_MAX, str(2**63 - 1))}
    for value in ("x" * (VALUE_MAX + 1), 2**63, 1.5, {}):
        with pytest.raises(NotVerified, match="neither a short text nor a whole number"):
            values_of({"a~1": value}, config)


@pytest.mark.parametrize(
    ("changes", "said"),
    [
        ({"exp": None}, "it has no exp, so it counted for only 150 s.*ExpirationLeeway, which is in nanoseconds"),
        ({"exp": None, "iat": None}, "neither exp, iat nor nbf"),
        ({"iat": None}, "neither iat nor nbf, so it counts for only 150 s before its exp.*in nanoseconds"),
        ({"exp": 1500}, "it has expired"),
        ({"exp": 300}, "its exp is before its iat"),
        ({"exp": "9000"}, "its exp is not a number"),
        ({"exp": 10**400}, "its exp is too large"),
        ({"nbf": 3000}, "its nbf is 1000 s ahead; are the clocks right"),
        ({"nbf": 1000, "iat": 3000}, "its iat is 1000 s ahead"),
        ({"iat": 1_800_000_000_000, "exp": 1_800_000_300_000}, "its iat .* not in milliseconds"),
        ({"aud": None}, "it has no aud"),
        ({"aud": []}, "it has no aud"),
        ({"aud": {"ca": 1}}, "its aud is neither a text nor a list of texts"),
        ({"iss": ["issuer"]}, "its iss is not a text"),
        ({"iss": "issuer/"}, 'another issuer than BoundIssuer: "issuer/"'),
    ],
)
def test_a_refusal_names_the_claim_that_is_the_cause(changes, said):
    with pytest.raises(NotVerified, match=said):
        check_claims({"iss": "issuer", "aud": "ca", "iat": 1000, "exp": 9000} | changes, VALID, 2000)
