"""Leaves, chains and due times of a client, step by step."""

import pytest

from caserver.client.model.answer import Root, RootsAnswer
from caserver.client.model.chains import LEAD
from caserver.client.model.step import Failed, Signed, root_problem
from caserver.pki.certificates import describe
from tests.testkit.builders.mesh import NOW, TRUST_DOMAIN, crossed
from tests.testkit.client.model import DAY, HOUR, MANY, NEW, OLD, YEAR, Client

LINK = crossed(NEW, old=OLD, old_key="ec-256")


def test_renewals_are_spread_around_half_of_the_life():
    due = Client(MANY).memory.due.values()

    assert 32 * HOUR <= min(due) < 34 * HOUR
    assert 38 * HOUR < max(due) <= 40 * HOUR


def test_a_leaf_that_expires_soon_with_its_root_is_not_renewed_all_the_time():
    client = Client()

    assert client.sign(client.issue(seconds=61)).after(0).due_in == 5


@pytest.mark.parametrize(("chance", "first", "last"), [(0, 1, 15), (1, 0.5, 7.5)])
def test_failures_are_repeated_ever_more_rarely(chance, first, last):
    client = Client()
    pauses = [client.take(Failed({"web": chance})).due_in for _ in range(12)]

    assert (pauses[0], pauses[1], set(pauses[6:])) == (first, 2 * first, {last})
    assert client.take(Failed({"web": chance}, is_outage=True)).due_in <= 7
    assert client.sign().take(Failed({"web": chance})).due_in == first


def test_a_host_that_was_often_refused_returns_soon_after_the_overload():
    client = Client()

    assert [client.take(Failed({"web": 0}, 1)).due_in for _ in range(6)] == [1, 2, 4, 7, 7, 7]


def test_a_server_decides_when_to_ask_again():
    assert [Client().take(Failed({"web": chance}, 100)).after(0).due_in for chance in (0, 1)] == [100, 150]


def test_after_a_rotation_leaves_move_to_the_new_root_within_the_window():
    due = Client(MANY).after(0, roots=(OLD, NEW)).after(300).memory.due.values()

    assert 0 <= min(due) < 60
    assert 540 < max(due) <= 600


@pytest.mark.parametrize(("window", "latest"), [(30, range(25, 41)), (400, range(540, 601))])
def test_only_a_much_shorter_window_brings_the_new_leaves_forward(window, latest):
    due = Client(MANY).after(0, roots=(OLD, NEW)).after(10, window=window).memory.due.values()

    assert int(max(due)) in latest


def test_a_leaf_that_was_under_way_during_a_rotation_moves_too():
    client = Client()
    late = Signed((client.issue(),), client.memory.last_answer.signing)

    assert client.after(0, roots=(OLD, NEW)).take(late).due_in <= 600


def test_a_withdrawal_replaces_only_the_leaves_of_its_root_at_once():
    client = Client(["web", "db"]).after(0, roots=(OLD, NEW))
    client.sign(client.issue("db")).take(Failed({"web": 0}, 100)).after(0, roots=(NEW,))

    assert client.due_in == 0
    assert client.memory.due["db"] > DAY


def test_a_bundle_accepts_leaves_that_lead_to_any_of_its_roots():
    old, new, linked = Client(), Client(roots=(NEW,)), Client(roots=(OLD, NEW), links=(LINK,))

    assert [old.memory.listed.accepts(each.leaf) for each in (old, new, linked)] == [True, False, True]
    assert [each.memory.listed.accepts(old.leaf) for each in (new, linked)] == [False, True]


@pytest.mark.parametrize("change", [{"roots": (NEW,)}, {"links": ()}], ids=["root leaves", "link leaves"])
def test_a_chain_is_shortened_at_once_and_without_a_new_leaf(change):
    client = Client(roots=(OLD, NEW), links=(LINK,))
    first, _ = client.restart().leaf.chain

    assert client.after(0, **change).leaf.chain == (first,)
    assert client.due_in > DAY


def test_a_chain_stays_if_the_servers_replace_its_link_by_an_equivalent_one():
    client = Client(roots=(OLD, NEW), links=(LINK,))

    assert len(client.after(0, links=(crossed(NEW, old=OLD, old_key="ec-256", serial=6),)).leaf.chain) == 2


def test_a_chain_keeps_the_link_to_a_restored_root():
    client = Client(roots=(OLD, NEW), links=(LINK,)).after(0).after(0, roots=(NEW, OLD), links=())
    client.index = 0
    client.after(0, roots=(OLD,))

    assert (len(client.leaf.chain), client.memory.has_lost_root) == (2, True)


@pytest.mark.parametrize("clock", ["host", "follower"])
def test_a_start_under_a_clock_ahead_continues_a_handover(clock):
    client = Client(roots=(NEW,))
    client.index = 0
    client.after(0, roots=(OLD,))
    setattr(client, clock, 2 * HOUR)

    assert client.restart().after(10).due_in >= 35
    assert client.sign().after(60).memory.has_lost_root
    assert not client.after(700).memory.has_lost_root


@pytest.mark.parametrize(("silence", "is_reported"), [(36, False), (HOUR, True)])
def test_a_client_that_hears_late_of_a_restore_reports_its_leaf(silence, is_reported):
    client = Client(roots=(NEW,))
    client.index = 0
    client.after(silence, roots=(OLD,)).after(25)

    assert bool(root_problem(client.memory, "web")) == is_reported
    assert not root_problem(client.sign().memory, "web")


def test_a_link_leaves_the_chain_before_it_expires_also_without_servers():
    client = Client(roots=(OLD, NEW), links=(LINK,)).after(6 * DAY).sign()
    assert len(client.after(0, host=YEAR).leaf.chain) == len(client.after(0, host=0, follower=YEAR).leaf.chain) == 2
    assert len(client.after(DAY - LEAD, follower=0).leaf.chain) == 2
    client.elapsed += 1

    assert len(client.take(None).leaf.chain) == 1


@pytest.mark.parametrize("error", [2 * DAY, 10 * DAY, -2 * HOUR, -YEAR])
def test_a_wrong_follower_costs_one_leaf_and_leaves_no_damage(error):
    client = Client().after(HOUR, follower=error)
    assert client.due_in == 0
    assert client.sign().after(25).after(25, follower=error + 5).due_in > DAY
    assert not client.problem

    assert DAY < client.after(10, follower=0).due_in < 40 * HOUR


def test_a_failure_under_a_wrong_clock_is_repeated_after_its_correction():
    client = Client().after(HOUR, follower=YEAR).take(Failed({"web": 0}))

    assert client.after(1, follower=0).due_in == 0


def test_a_follower_that_falls_behind_does_not_delay_a_renewal():
    assert Client().after(31 * HOUR, follower=-30 * HOUR).due_in < 9 * HOUR


@pytest.mark.parametrize("error", [2 * DAY, 3 * DAY, YEAR, -4 * DAY])
@pytest.mark.parametrize("restarts", [False, True])
def test_a_working_leaf_stays_while_all_servers_have_a_wrong_clock(error, restarts):
    client = Client()
    before = (client.restart() if restarts else client).leaf
    client.after(HOUR, follower=error, leader=error).sign().after(60)
    assert (client.leaf, client.due_in > DAY) == (before, True)
    assert "set the wrong clock right" in client.problem

    assert client.after(1, follower=0, leader=0).due_in == 0
    assert client.sign().leaf != before
    assert not client.problem


def test_a_leaf_from_the_future_is_replaced_after_the_correction():
    client = Client().after(0, host=YEAR, follower=YEAR, leader=YEAR).sign()
    client.host = 0

    assert client.restart().after(1, follower=0).due_in == 0
    assert "valid only from 2031" in client.problem


def test_a_host_that_is_behind_uses_a_new_leaf_when_its_programs_accept_it():
    client = Client(host=-2 * HOUR)
    before = client.leaf

    assert client.after(40 * HOUR).sign().after(HOUR).leaf == before
    assert client.after(HOUR).leaf != before


def test_a_withdrawal_ends_the_wait_of_a_new_leaf():
    client = Client(host=-2 * HOUR).after(DAY, roots=(OLD, NEW)).sign().after(1, roots=(NEW,))

    assert client.memory.identities.bundle.accepts(client.leaf)


def test_a_host_that_is_behind_reports_a_leaf_that_has_expired_for_the_servers():
    assert "set the wrong clock right" in Client(host=-2 * HOUR).after(73 * HOUR).problem


@pytest.mark.parametrize(("clocks", "is_taken"), [({"host": -HOUR}, True), ({"follower": YEAR, "leader": YEAR}, False)])
def test_a_renewal_on_request_believes_the_servers_unless_they_reject_the_present_leaf(clocks, is_taken):
    client = Client().restart(renew=True).after(DAY, **clocks)
    before = client.leaf

    assert client.due_in == 0
    assert (client.sign().leaf != before) == is_taken


@pytest.mark.parametrize("clocks", [{"host": -HOUR}, {"follower": HOUR, "leader": HOUR}])
def test_a_host_that_joins_again_keeps_its_leaf_until_its_programs_accept_the_new_one(clocks):
    client = Client().restart(reorder=True).after(DAY, **clocks)
    before = client.leaf

    assert client.due_in == 0
    assert client.sign().leaf == before
    assert client.after(HOUR).leaf != before


def test_each_change_of_the_roots_has_a_revision_that_names_its_history():
    client = Client()
    changes = ((OLD,), (OLD, NEW), (OLD, NEW), (NEW,))

    found = [client.restart().after(1, roots=each).memory.identities.trust for each in changes]
    without_state_file = Client(roots=(NEW,)).memory.identities.trust

    assert [len(each.revisions) for each in found] == [1, 2, 2, 3]
    assert len({*found[-1].revisions, without_state_file.revision}) == 4


def test_a_start_under_a_clock_ahead_loses_no_leaf():
    client = Client()
    before, client.host = client.leaf, YEAR
    assert not client.restart().restart().memory.identities.leaves
    client.host = 0

    assert client.take(None).leaf == before


def test_a_clock_that_is_ahead_does_not_end_the_trust_in_a_lost_root():
    """By the clock of the servers, the leaf below the lost root is still valid."""
    client = Client(roots=(NEW,), host=100 * HOUR)
    restored = (Root("", OLD, (), describe(OLD).signing_key_id, True),)

    for _ in range(200):
        client.elapsed += 30
        client.take(
            RootsAnswer(TRUST_DOMAIN, restored, 50, "ours", (), 50, NOW.timestamp() + client.elapsed, window=600)
        )

    assert client.memory.has_lost_root
