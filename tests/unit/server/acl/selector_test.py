"""Selectors of binding rules. The recorded ones are in tests/contract/consul/login_replay_test.py."""

from __future__ import annotations

import pytest

from caserver.server.acl.selector import Values, parse_selector

VALUES = Values({"service": "web", "my-sub": 'a"b'}, {"groups": ("dev", "ops"), "none": ()})


@pytest.mark.parametrize(
    ("selector", "matches"),
    [
        ("", True),
        (' ( value.service == "web" ) ', True),
        ("value.service==web or value.service==db and dev in list.none", True),
        ("(value.service==web or value.service==db) and dev in list.none", False),
        ("not value.service==db and not (value.service==api)", True),
        (r'value["my-sub"] == "a\"b"', True),
        ("`dev` in list.groups", True),
        ("list.none is empty", True),
        ("list.groups is not empty", True),
        ("list.groups not contains dev", False),
        ('value.service not matches "^d"', True),
        ('"service" in value and value contains "my-sub" and none in list', True),
        ('"x" in value or groups in value or service in list or serv in value', False),
        ('"x" not in value and not x in list and list not contains x', True),
    ],
)
def test_a_selector_matches(selector: str, matches: bool):
    assert parse_selector(selector).matches(VALUES) is matches


@pytest.mark.parametrize(
    "comparison",
    ["value.x == web", "value.x != web", "web not in list.x", "list.x is empty", 'value.x not matches "^w"'],
)
def test_a_missing_claim_is_neither_true_nor_false(comparison: str):
    assert not parse_selector(comparison).matches(VALUES)
    assert not parse_selector(f"not {comparison}").matches(VALUES)
    assert not parse_selector(f"{comparison} and value.service == web").matches(VALUES)
    assert parse_selector(f"{comparison} or value.service == web").matches(VALUES)


def test_an_unlucky_pattern_does_not_stop_the_leader():
    selector = parse_selector('value.service matches "^(a*)*b$"')

    assert not selector.matches(
        Values({"service": "a" * 10_000}, {})
    )  # `re` would need longer than the universe exists


def test_a_selector_names_its_claims():
    assert parse_selector('value["my-sub"] == value.service and a in list.groups').names == {
        "value.my-sub",
        "list.groups",
    }


@pytest.mark.parametrize(
    ("selector", "problem"),
    [
        ("value.service ==", "a value is missing at the end"),
        ("value.service = web", "unexpected character"),
        ("value.service == web value", "unexpected"),
        ('value.service == db "or" value.service == web', "unexpected"),
        ('value.service == web "." x', "unexpected"),
        ('"value".service == web', "is not a claim"),
        ("value.service", "needs =="),
        ("value == web", "is not a claim"),
        ("a in values", "is not a claim"),
        ("value.my-sub == a", "unexpected character"),
        ("value[x] == a", "not a name"),
        ("value. == a", "not a name"),
        ("(value.service == web", "is missing"),
        ("serviceaccount.name == web", "is not a claim"),
        ("list.groups == dev", "is a list"),
        ("value.service is empty", "is a text"),
        ('value.service matches "(("', "invalid pattern: missing"),
        ('value.service matches "(?=a)"', "invalid pattern: invalid perl operator"),
        (f'value.service matches "{"[a-z]{1000}" * 60}"', "pattern too large"),
        ("(" * 1000, "brackets"),
        ("not " * 250, "brackets"),
        ("a" * 1025, "characters"),
    ],
)
def test_an_invalid_selector_is_refused(selector: str, problem: str):
    with pytest.raises(ValueError, match=problem):
        parse_selector(selector)


@pytest.mark.parametrize("operator", ["==", "contains", "matches"])
def test_a_lone_surrogate_is_replaced_as_in_a_claim(operator: str):
    assert parse_selector(rf'value.a {operator} "\ud800"').matches(Values({"a": "\ufffd"}, {}))


@pytest.mark.parametrize("selector", [r'value.a == b "\ud800"', r'"\udc00" == b', r'list["\ud800"] == b'])
def test_the_message_about_a_lone_surrogate_can_be_sent(selector: str):
    with pytest.raises(ValueError, match="\ufffd") as refused:
        parse_selector(selector)

    assert str(refused.value).encode()
