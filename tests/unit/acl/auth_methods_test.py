"""Claims that an auth method names."""

from __future__ import annotations

import pytest

from caserver.acl.auth_methods import values_of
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
