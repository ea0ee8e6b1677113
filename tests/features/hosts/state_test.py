"""Names of hosts, and which holders a census counts as behind."""

import pytest
from msgspec.structs import replace

from caserver.errors import InvalidRequest, NotFound
from caserver.server.holders.census import Census
from caserver.server.holders.counting import count_holders
from caserver.server.holders.receipt import Receipt
from caserver.server.state.machine.apply import apply
from caserver.server.state.machine.codec import decode_state, encode_state
from caserver.server.state.machine.join_groups import member_of
from caserver.server.state.machine.restore_apply import restored_state
from caserver.server.state.stored.acl import ACLMode, ACLState, ServiceIdentity, Token, with_hosts
from caserver.server.state.stored.commands import DeleteHost, DeleteToken, ExpireLeaves, SetHost, SetToken
from caserver.server.state.stored.login import HOST_METHOD
from caserver.server.state.stored.results import Refused
from caserver.server.state.views.hosts import find_host, host_title
from tests.testkit.builders.removal_states import A, host, rotated_with
from tests.testkit.builders.states import DAY, NOW, applied


def census(state, *holders, service="web"):
    found = Census()
    receipts = [Receipt(service, 1, A, 1, NOW, NOW + DAY, each, "", NOW, NOW) for each in holders]
    list(count_holders(found, state, receipts, heard=(), restored_at=0, now=NOW))
    return [list(each.get(service, ())) for each in (found.behind, found.deleted)]


def test_a_host_is_found_by_its_name_or_its_whole_id():
    acl = with_hosts(ACLState(), [host("a1", name="Web-1"), host("b2", description="db\n")])

    assert [find_host(acl, each).id for each in ("web-1", "Web-1", "A1", "b2")] == ["a1", "a1", "a1", "b2"]
    assert [host_title(acl.host(each)) for each in ("a1", "b2")] == ["Web-1", "db\\n (b2)"]


@pytest.mark.parametrize(
    ("given", "error", "text"),
    [("", InvalidRequest, "empty"), ("a", NotFound, "`caserver hosts`"), ("twin", InvalidRequest, "one ID: a1, b2")],
)
def test_an_empty_unknown_or_ambiguous_name_selects_no_host(given, error, text):
    acl = with_hosts(ACLState(), [host("a1", name="twin"), host("b2", name="twin"), host("c3")])

    with pytest.raises(error, match=text):
        find_host(acl, given)


def test_a_deleted_host_is_not_behind():
    state = applied(rotated_with(host("a1", name="web-1"), host("b2")), DeleteHost("delete", NOW, "b2"))

    assert census(state, "host a1", "host b2") == [["host web-1"], ["host b2"]]


@pytest.mark.parametrize(
    ("services", "allows", "is_behind"), [(("db",), False, False), (("db",), True, True), (("db", "web"), False, True)]
)
@pytest.mark.parametrize("service", ["web", "web-sidecar-proxy"])
def test_a_host_is_behind_only_with_a_service_that_it_may_renew(service, services, allows, is_behind):
    state = rotated_with(host("a1", services=services))
    state = replace(state, acl=replace(state.acl, mode=ACLMode(enabled=True, default_allow=allows)))

    assert bool(census(state, "host a1", service=service)[0]) is is_behind


def test_a_host_that_only_a_restore_has_lost_is_behind():
    state = applied(rotated_with(host("a1"), host("b2")), DeleteHost("delete", NOW, "b2"))

    assert census(restored_state(state, rotated_with(), NOW), "host a1", "host b2") == [["host a1"], ["host b2"]]


def joined(state, key):
    group = state.acl.host("group")
    return applied(state, SetHost(key, NOW, member_of(group, key.encode(), NOW), b"group", group.modify_index))


def test_two_joins_of_one_key_that_were_decided_together_take_one_use():
    full = rotated_with(host("group", uses=3, expires_at=NOW + DAY))
    group = full.acl.host("group")
    late = SetHost("late", NOW, member_of(group, b"one", NOW), b"group", group.modify_index)

    state, result = apply(joined(full, "one"), late)

    assert (type(result), state.acl.host("group").uses) == (Refused, 2)


def test_a_restore_never_refills_a_join_token():
    full = rotated_with(host("group", uses=2, expires_at=NOW + DAY))
    half = joined(full, "one")

    assert restored_state(half, full, NOW).acl.host("group").uses == 1
    for state in (joined(half, "two"), rotated_with(), restored_state(half, rotated_with(), NOW)):
        assert restored_state(state, full, NOW).acl.host("group") is None


def test_an_update_that_was_decided_before_a_join_does_not_refill_a_join_token():
    full = rotated_with(host("group", uses=3, expires_at=NOW + DAY))
    group = full.acl.host("group")

    state = applied(
        joined(full, "one"), SetHost("update", NOW, replace(group, name="web"), b"group", group.modify_index)
    )

    assert (state.acl.host("group").name, state.acl.host("group").uses) == ("web", 2)


def test_a_restore_gives_no_token_a_service_that_its_host_has_lost():
    token = Token(
        "t", b"t", "", (), (ServiceIdentity("web"),), True, NOW, NOW + DAY, auth_method=HOST_METHOD, subject="a1"
    )
    before = applied(rotated_with(), SetHost("join", NOW, host("a1"), b"", 0, token))
    state = applied(before, SetHost("update", NOW, host("a1", services=("db",)), b"a1", before.index))

    for each in (state, restored_state(state, before, NOW)):
        assert each.acl.tokens["t"].service_identities == (ServiceIdentity("db"),)
        assert each.acl.lookup == decode_state(b"".join(encode_state(each))).acl.lookup


def test_a_deleted_token_is_not_behind_but_expired_tokens_and_logins_are():
    ends = {"deleted": None, "expired": NOW + 1}
    tokens = [Token(name, name.encode(), "", (), (), False, NOW, end) for name, end in ends.items()]
    before = applied(rotated_with(), *(SetToken(each.accessor_id, NOW, each, 0) for each in tokens))
    state = applied(before, DeleteToken("delete", NOW, "deleted"), ExpireLeaves(NOW + 2))
    holders = ["token expired at ::1", "login k8s/web at ::1", "token deleted at ::1"]

    assert not state.acl.tokens
    assert census(state, *holders) == [holders[:2], holders[2:]]
    assert census(restored_state(state, rotated_with(), NOW), *holders) == [holders[:2], holders[2:]]
    assert census(restored_state(state, before, NOW), *holders) == [holders, []]


def test_a_machine_that_joined_again_without_a_service_is_not_behind_with_it():
    state = rotated_with(host("a1"), host("b2", services=("db",), follows=(b"a1", 0)))
    state = replace(state, acl=replace(state.acl, mode=ACLMode(enabled=True, default_allow=False)))

    assert census(state, "host a1") == [[], ["host b2"]]
