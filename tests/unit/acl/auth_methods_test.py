"""Claims that an auth method names."""

from __future__ import annotations

import pytest

from caserver.acl.auth_methods import check_claims, values_of
from caserver.pki.jws import NotVerified
from caserver.state.login import JWTConfig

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
