"""Which proofs of a host come from the same machine, and what a census makes of that."""

import pytest
from msgspec.structs import replace

from caserver.server.holders.census import Census
from caserver.server.holders.counting import count_holders
from caserver.server.holders.receipt import Receipt
from caserver.server.state.stored.login import Contact
from caserver.server.state.views.contacts import CONTACTS_MAX, are_told_apart, has_joined_again, machines, with_contact
from tests.testkit.builders.removal_states import A, B, host, rotated_with
from tests.testkit.builders.states import DAY, NOW


def contact(text, at=NOW):
    """Address, disk and boot; a dash is a fact that the agent does not send."""
    return Contact(text[0], "", "", text[1].strip("-"), text[2].strip("-"), at, at)


def after(proofs, step=60):
    found = host("a1", name="web-1")
    for number, each in enumerate(proofs.split()):
        found = replace(found, contacts=with_contact(found, contact(each, NOW + number * step), remember=3 * DAY))
    return found


@pytest.mark.parametrize(
    ("proofs", "count"),
    [
        pytest.param("1dx 1dy 1dz 1dz", 1, id="restarts"),
        pytest.param("1dx 2dx 1dx", 1, id="several addresses"),
        pytest.param("1-- 2-- 2--", 1, id="older agent moves"),
        pytest.param("1-- 1dx 1d- 1dx", 1, id="upgrade and sandbox"),
        pytest.param("1dx 1ex", 2, id="copied directory"),
        pytest.param("1dx 1dy 1dx", 2, id="image behind one address"),
        pytest.param("1-- 2-- 1--", 2, id="clones with older agents"),
    ],
)
def test_clones_are_told_from_a_machine_that_restarts_or_moves(proofs, count):
    assert len(machines(after(proofs))) == count


def test_more_clones_than_contacts_are_found():
    found = after("".join(f"{each}d{each} " for each in "123456789") * 2)

    assert (len(machines(found)) > 1, len(found.contacts)) == (True, CONTACTS_MAX)


def test_a_clone_is_forgotten_when_its_leaves_have_expired():
    assert [len(machines(after("2ey" + " 1dx" * days, DAY))) for days in (3, 4)] == [2, 1]


def test_only_the_same_machine_follows_a_host():
    joins = [("1dx", "1dx"), ("1dx", "1dy"), ("1dx", "1ex"), ("1--", "1--"), ("2ey 1dx", "1dx")]

    assert [has_joined_again(after(proofs), contact(new)) for proofs, new in joins] == [True, *[False] * 4]


def taken(hosts, *got):
    found = Census()
    receipts = [Receipt("web", at, root, 1, NOW, NOW + DAY, who, "", at, at) for at, (who, root) in enumerate(got)]
    list(count_holders(found, rotated_with(*hosts), receipts, heard=(), restored_at=0, now=NOW))
    return list(found.behind.get("web", ())), found.doubt()


@pytest.mark.parametrize(("proofs", "behind"), [("1dx 2dx", []), ("1dx 2ey", ["host web-1 at 1"])])
def test_a_census_names_the_clone_that_is_behind_but_not_a_former_address(proofs, behind):
    assert taken([after(proofs)], ("host a1 at 1", A), ("host a1 at 2", A), ("host a1 at 2", B)) == (behind, "")


def test_clones_at_one_address_are_unknown_holders():
    found = taken([after("1dx 1ex")], ("host a1 at 1", A), ("host a1 at 1", A), ("host a1 at 1", B))

    remedy = (
        "give each machine a new join string, then delete that host, with the commands that `caserver doctor` prints"
    )
    cause = "as by a clone or a restore of the machine, and the copies have one address"
    assert found == ([], f"the key of host web-1 was copied, {cause}; {remedy}")


@pytest.mark.parametrize(
    ("proofs", "reporters", "is_unknown"),
    [("1dx 1ey", "ab", False), ("1dx 1ey", "a", True), ("1dx 1dy 1dx", "ab", True), ("1dx 1ex 1fx 1gx", "abcd", True)],
)
def test_a_moved_container_is_known_by_its_reporter_although_it_keeps_its_address(proofs, reporters, is_unknown):
    assert are_told_apart(after(proofs), len(reporters)) != is_unknown


@pytest.mark.parametrize(("proved_at", "behind"), [(5, []), (6, ["host a1"])])
def test_a_host_that_joined_again_is_one_holder_unless_its_former_key_is_still_used(proved_at, behind):
    hosts = host("a1", proved_at=proved_at), host("b2", follows=(b"a1", 5)), host("c3", follows=(b"b2", 0))

    assert taken(hosts, ("host a1 at 1", A), ("host c3 at 1", B))[0] == behind
    assert taken(hosts, ("host b2 at 1", A))[0] == ["host c3"]
