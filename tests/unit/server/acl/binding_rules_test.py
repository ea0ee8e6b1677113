"""The services that binding rules give a JWT."""

import pytest

from caserver.errors import InvalidRequest
from caserver.server.acl.binding_rules import check_rule, has_ambiguous_name, services_of
from caserver.server.acl.selector import Values
from caserver.server.state.stored.login import JWTConfig
from tests.testkit.builders.acl_states import binding_rule


def test_a_rule_that_does_not_match_or_lacks_a_claim_leaves_the_later_ones_alone():
    rules = [
        binding_rule(selector="value.team == ops", name="db"),
        binding_rule(name="web-${value.missing}"),
        binding_rule(name="web-${value.team}"),
    ]

    assert services_of(rules, Values({"team": "shop"}, {})) == ("web-shop",)


def test_a_name_of_two_claims_is_ambiguous():
    names = "web", "${value.a}", "${value.a}-${value.b}"

    assert [has_ambiguous_name(binding_rule(name=each)) for each in names] == [False, False, True]


def test_a_refusal_has_a_line_for_each_fault():
    rule = binding_rule(selector='"b" not in value and c in list.d', name="Web-${value.a}")

    with pytest.raises(InvalidRequest) as refused:
        check_rule(rule, JWTConfig())

    lines = refused.value.detail.split("\n")
    assert all(each in line for each, line in zip(("value.a", "lower-case", "list.d", "value.b"), lines, strict=True))
