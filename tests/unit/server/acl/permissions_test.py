"""Rules of policies: HCL and JSON, precedence, errors."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from caserver.errors import InvalidRequest
from caserver.server.acl.permissions import (
    AGENT_READ,
    MANAGEMENT,
    NODE_READ,
    OPERATOR_READ,
    OPERATOR_WRITE,
    SERVICE_WRITE,
    Permission,
    Resource,
    Rules,
    authorize,
    could_authorize,
)
from caserver.server.acl.policy_text import parse_rules
from caserver.server.state.stored.acl import DENY, LIST, READ, WRITE, Grant

SERVICE_READ = Permission(Resource.SERVICE, READ)


def allowed(text: str, permission: Permission, *, default_allow: bool = False) -> bool:
    return authorize(Rules.of(parse_rules(text)), permission, default_allow=default_allow)


@pytest.mark.parametrize(
    ("rules", "permission", "expected"),
    [
        ('operator = "read"', OPERATOR_READ, True),
        ('operator = "read"', OPERATOR_WRITE, False),
        ('operator = "write"', OPERATOR_READ, True),
        ('operator = "deny"', OPERATOR_READ, False),
        ('acl = "write"', MANAGEMENT, True),
        ('acl = "read"', MANAGEMENT, False),
        ('acl = "write"', OPERATOR_READ, False),
        ('service "web" { policy = "write" }', SERVICE_WRITE.of("web"), True),
        ('service "web" { policy = "write" }', SERVICE_WRITE.of("web2"), False),
        ('service "web" { policy = "write" }', SERVICE_WRITE.of("Web"), False),
        ('service "web" { policy = "read" }', SERVICE_WRITE.of("web"), False),
        ('service "web" { policy = "read" }', SERVICE_READ.of("web"), True),
        ('service_prefix "we" { policy = "write" }', SERVICE_WRITE.of("web"), True),
        ('service_prefix "we" { policy = "write" }', SERVICE_WRITE.of("w"), False),
        ('service_prefix "" { policy = "write" }', SERVICE_WRITE.of("anything"), True),
        # An exact rule has precedence over prefixes, and a longer prefix over a shorter one.
        ('service "web" { policy = "deny" } service_prefix "" { policy = "write" }', SERVICE_WRITE.of("web"), False),
        ('service "web" { policy = "write" } service_prefix "" { policy = "deny" }', SERVICE_WRITE.of("web"), True),
        (
            'service_prefix "a" { policy = "deny" } service_prefix "ab" { policy = "write" }',
            SERVICE_WRITE.of("abc"),
            True,
        ),
        (
            'service_prefix "a" { policy = "write" } service_prefix "ab" { policy = "deny" }',
            SERVICE_WRITE.of("abc"),
            False,
        ),
        ('agent "n1" { policy = "read" }', AGENT_READ.of("n1"), True),
        ('agent "n1" { policy = "read" }', AGENT_READ.of("n2"), False),
        ('agent_prefix "" { policy = "write" }', AGENT_READ.of("n2"), True),
        ('node_prefix "" { policy = "read" }', NODE_READ.of("n1"), True),
        ('node_prefix "" { policy = "read" }', AGENT_READ.of("n1"), False),
        ('{"operator": "write"}', OPERATOR_WRITE, True),
        ('{"service": {"web": {"policy": "write"}}}', SERVICE_WRITE.of("web"), True),
        ('{"service": [{"web": {"policy": "write"}}, {"db": {"policy": "read"}}]}', SERVICE_WRITE.of("db"), False),
        ('{"service_prefix": {"": [{"policy": "write"}]}}', SERVICE_WRITE.of("db"), True),
        ("", OPERATOR_READ, False),
        ("  # nothing\n", OPERATOR_READ, False),
    ],
)
def test_rules_grant_what_consul_grants(rules: str, permission: Permission, expected: bool):
    assert allowed(rules, permission) is expected


def test_the_default_policy_applies_without_a_rule_but_never_grants_management():
    rules = 'service "web" { policy = "deny" }'

    assert allowed(rules, OPERATOR_WRITE, default_allow=True)
    assert allowed(rules, SERVICE_WRITE.of("db"), default_allow=True)
    assert not allowed(rules, SERVICE_WRITE.of("web"), default_allow=True)
    assert not allowed(rules, MANAGEMENT, default_allow=True)


@pytest.mark.parametrize(
    ("first", "second", "expected"),
    [(WRITE, DENY, DENY), (DENY, WRITE, DENY), (READ, WRITE, WRITE), (WRITE, READ, WRITE), (LIST, READ, LIST)],
)
def test_of_several_policies_on_one_name_deny_wins_then_write(first: str, second: str, expected: str):
    rules = Rules.of([Grant("service", first, "web"), Grant("service", second, "web")])

    assert rules.access("service", "web") == expected


@pytest.mark.slow
@given(
    st.lists(
        st.builds(
            Grant,
            st.just("service"),
            st.sampled_from([DENY, READ, WRITE]),
            st.text("ab", max_size=3),
            st.booleans(),
        )
    ),
    st.text("ab", min_size=1, max_size=3),
)
def test_the_order_of_policies_does_not_matter_and_the_most_specific_rule_decides(grants: list[Grant], name: str):
    found = Rules.of(grants).access("service", name)

    assert found == Rules.of(reversed(grants)).access("service", name)
    matching = [each for each in grants if (name.startswith(each.name) if each.prefix else name == each.name)]
    rank = max(((not each.prefix, len(each.name)) for each in matching), default=None)
    best = [each.access for each in matching if (not each.prefix, len(each.name)) == rank]
    strongest = next((access for access in (DENY, WRITE, READ) if access in best), None)
    assert found == strongest


def test_a_permission_for_any_name_is_found_without_the_name():
    nothing, prefix = Rules.of([]), Rules.of(parse_rules('service_prefix "a" { policy = "write" }'))

    assert not could_authorize(nothing, SERVICE_WRITE, default_allow=False)
    assert could_authorize(nothing, SERVICE_WRITE, default_allow=True)
    assert could_authorize(prefix, SERVICE_WRITE, default_allow=False)
    assert not could_authorize(
        Rules.of(parse_rules('service "a" { policy = "read" }')), SERVICE_WRITE, default_allow=False
    )


def test_resources_that_only_consul_has_are_accepted_and_ignored():
    text = """
      key_prefix "" { policy = "list" }
      event "x" { policy = "write" }
      session_prefix "" { policy = "read" }
      query "q" { policy = "deny" }
      keyring = "write"
      service "web" { policy = "read" intentions = "write" }
    """

    assert parse_rules(text) == (Grant("service", READ, "web"),)


@pytest.mark.parametrize(
    ("rules", "text"),
    [
        ('operator = "admin"', 'Invalid operator policy: "admin"'),
        ('acl = "list"', 'Invalid acl policy: "list"'),
        ("operator = 5", "Invalid operator policy: 5"),
        ('service "web" { policy = "list" }', 'Invalid service policy: "list" for "web"'),
        ('service "web" { }', 'Invalid service policy: null for "web"'),
        ('service "web" { policy = "read" intentions = "x" }', 'Invalid service intentions policy: "x"'),
        ('service_prefix "web" { police = "read" }', 'unknown member "police"'),
        ('service = "write"', '"service" expects names'),
        ('service "web" = "write"', "Failed to parse ACL rules: "),
        ('services "web" { policy = "read" }', '"services" is not a resource; did you mean "service"?'),
        ('operator = "read', "Failed to parse ACL rules: "),
        ('{"operator": "read"', "Failed to parse ACL rules: "),
        ('{"operator": "read", "operator": "write"}', "given twice"),
        ('operator = "deny"\nOperator = "write"', "operator is given twice, with different values"),
        ('service "a" { policy = "deny" policy = "write" }', 'the policy of service "a" is given twice'),
        ('operator = "Write"', '"Write" has no effect in Consul; use lower case'),
        ('acl = "Write"', '"Write" has no effect in Consul; use lower case'),
        ('service "a" { policy = "Write" }\nservice "a" { policy = "read" }', 'service "a" has "read", which Consul'),
        ('namespace "default" { service "a" { policy = "deny" } }', "would protect nothing"),
        ('{"partition_prefix": {"": {"namespace": [{"a": {"acl": "Deny"}}]}}}', "would protect nothing"),
        ('key "${a" { policy = "read" }', "a ${ in it, does not end"),
        ('{"a":' * 5000 + "1" + "}" * 5000, '"a" is not a resource'),
        ('{"operator":' + "[" * 30_000 + "]" * 30_000 + "}", "Invalid operator policy: list"),
        ('{"service":' + "[" * 30_000 + "]" * 30_000 + "}", "Failed to parse ACL rules: "),
        ('{"service":{"a":' + "[" * 30_000 + "]" * 30_000 + "}}", "Failed to parse ACL rules: "),
        ("a " * 5000 + "{}", "nested too deeply"),
        ("operator = " + "[" * 5000, "Failed to parse ACL rules: "),
        ("#" * 70_000, "Failed to parse ACL rules: they have more than 65536 characters"),
    ],
)
def test_invalid_rules_are_refused(rules: str, text: str):
    with pytest.raises(InvalidRequest) as refused:
        parse_rules(rules)

    assert text in refused.value.detail


WEB = 'service "web" { policy = "write" }\n'


@pytest.mark.parametrize(
    "rules",
    [
        WEB + WEB,
        'service "web" { policy = "Write" }',
        'Service "web" { Policy = "write" policy = "write" }',
        'service "web" { policy = "write" intentions = "" }',
        'service "web" { policy = "write" intentions = "Read" }',
        WEB + 'service { "web" { policy = "write" } }',
        WEB + 'acl = ""\nkeyring = "Read"\nmesh = "read"\nmesh = "read"',
        WEB + 'key "a/${b}/%{c}/${f("x")}" { policy = "List" }',
        WEB + 'namespace_prefix "" { acl = "write" service_prefix "" { policy = "write" intentions = "deny" } }',
        WEB + 'partition "default" { namespace "a" { policy = "write" key "k" { policy = "deny" } } }',
        '{"service": {"web": {"policy": "write", "intentions": null}}, "service": {}, "operator": null}',
    ],
)
def test_other_forms_that_consul_accepts_grant_the_same(rules: str):
    assert parse_rules(rules) == (Grant("service", WRITE, "web"),)


@pytest.mark.parametrize(("first", "second"), [(WRITE, DENY), (DENY, WRITE), (WRITE, "Deny")])
def test_of_two_blocks_for_one_name_deny_wins(first: str, second: str):
    rules = "".join(f'service "web" {{ policy = "{each}" }}\n' for each in (first, second))

    assert not allowed(rules, SERVICE_READ.of("web"), default_allow=True)


@pytest.mark.parametrize("name", ["${a}", "$${a}", "%%{a}", "$a"])
def test_a_name_has_no_interpolation(name: str):
    assert parse_rules(f'service "{name}" {{ policy = "write" }}') == (Grant("service", WRITE, name),)


def test_a_refusal_has_a_line_for_each_fault():
    with pytest.raises(InvalidRequest) as refused:
        parse_rules('operator = "admin"\nservise "a" {}\nnode "b" { police = "read" }\nnode "c" { policy = "all" }')

    lines = refused.value.detail.split("\n")
    assert all(each in line for each, line in zip(("admin", "servise", "police", '"all"'), lines, strict=True))


def test_a_prefix_matches_the_equal_name_and_a_longer_one_that_does_not_match_hides_nothing():
    rules = 'service_prefix "web" { policy = "deny" }\nservice_prefix "other" { policy = "write" }'

    found = [allowed(rules, SERVICE_WRITE.of(each), default_allow=True) for each in ("web", "web-12", "we")]

    assert found == [False, False, True]


def test_rules_of_later_versions_of_consul_are_accepted_and_ignored():
    assert parse_rules('mesh = "write"\npeering = "read"\nidentity "web" { policy = "write" }') == ()
