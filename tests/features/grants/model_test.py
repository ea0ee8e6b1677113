"""A client replaces a leaf when its grant changes, and only then."""

import msgspec
import pytest
from msgspec.structs import replace

from caserver.client.leaf import read_leaf
from caserver.client.model.step import Granted, Signed
from caserver.client.model.trust import Trust
from tests.testkit.builders.mesh import leaf, order
from tests.testkit.client.model import DAY, HOUR, KEYS, MANY, NEW, OLD, Client


def shown(client, **facts):
    return client.take(replace(Client().memory.last_answer, **facts))


def with_revision(revision):
    client = shown(Client(), grants="7", naming="mesh").take(Granted({"web": revision}, "7"))
    return client.take(Signed((client.issue(),), client.memory.last_answer.signing, {"web": revision}))


def restarted(client, **facts):
    identities = client.memory.identities
    stored = msgspec.json.decode(msgspec.json.encode(identities.trust), type=Trust)
    client.memory = replace(client.memory, identities=replace(identities, trust=stored))
    return shown(client.restart(), **facts)


def test_only_leaves_with_another_revision_move_within_the_window():
    client = shown(Client([*MANY, "web", "forbidden"]), grants="7")
    assert client.memory.lacks_grants

    due = client.take(Granted({"web": "", **dict.fromkeys(MANY, "a")}, "7")).memory.due

    assert not client.memory.lacks_grants
    assert min(due["web"], due["forbidden"]) > DAY
    assert min(map(due.get, MANY)) < 60
    assert 540 < max(map(due.get, MANY)) <= 600


def test_a_leaf_that_waits_for_the_clock_of_its_host_is_the_one_that_counts():
    def due_in(revision):
        client = with_revision("a")
        client.elapsed, client.host = HOUR, -HOUR
        client.take(Signed((client.issue(),), client.memory.last_answer.signing, {"web": "b"}))
        assert client.memory.services["web"].waiting
        return client.take(Granted({"web": revision}, "7")).due_in

    assert due_in("a") <= 600
    assert due_in("b") > DAY


def test_a_change_during_the_question_causes_another_one():
    assert shown(Client(), grants="8").take(Granted({}, "7")).memory.lacks_grants


def test_a_restart_keeps_a_leaf_unless_its_grant_has_changed_meanwhile():
    def due_in(naming, revision):
        return restarted(with_revision("a"), grants="9", naming=naming).take(Granted({"web": revision}, "9")).due_in

    assert due_in("mesh", "a") > DAY
    assert due_in("mesh", "b") == due_in("mesh", "") == due_in("mesh mesh", "a") == 0


def test_a_cluster_without_grants_is_not_asked_and_takes_granted_names_away():
    client = shown(with_revision("a"), naming="mesh")

    assert not client.memory.lacks_grants
    assert client.due_in <= 600


def test_names_of_an_unknown_grant_are_replaced():
    client = Client()
    client.sign(read_leaf(leaf(OLD, KEYS[OLD], replace(order("web"), dns_names=("gone",))), client.leaf.key))

    assert restarted(client).due_in == 0
    assert restarted(Client()).due_in > DAY


@pytest.mark.slow
def test_short_leaves_wait_for_the_restored_root_to_spread_and_still_move_in_time():
    client = Client(MANY, roots=(NEW,))
    client.sign(*(client.issue(each, seconds=600) for each in MANY))

    due = shown(client, index=50, restored=50).memory.due.values()

    assert client.memory.ca.lost.move_at <= min(due) < max(due) < 400
