"""A feed asks for the grants when they may have changed."""

from contextlib import closing

import pytest

from caserver.client.feed import Feed
from caserver.client.servers import Servers, TokenFile
from tests.testkit.client.feeds import HOUR, advance, feeding, leaves, replaced
from tests.testkit.doubles.fake_ca import GRANTS, FakeCA, Refusal, serving
from tests.testkit.doubles.fakes import ManualClock
from tests.testkit.waiting import HANG_LIMIT


@pytest.fixture
def ca():
    found = FakeCA(ManualClock())
    found.window = 0
    found.change_grant("web")
    return found


def test_only_the_service_whose_grant_has_changed_gets_a_new_leaf(ca):
    with feeding(ca, "web", "db") as feed:
        before = leaves(feed, "web", "db")
        ca.change_grant("db")
        replaced(feed, before, "db")

    assert ca.orders == [["db", "web"], ["db"]]
    assert [path for _, path, _ in ca.asked].count(GRANTS) == 1


def test_a_start_waits_for_the_leaf_of_a_changed_grant(ca):
    with feeding(ca, "web") as feed:
        before = leaves(feed, "web")
    ca.change_grant("web")

    with feeding(ca, "web", start_with=before) as feed:
        feed.catch_up(HANG_LIMIT)

        assert feed.identities.leaves != before.leaves


def test_a_failed_question_is_reported_and_repeated_and_stops_no_renewal(ca):
    with feeding(ca, "web") as feed:
        before = leaves(feed, "web")
        ca.refusals[GRANTS] = Refusal(404, "blocked by a proxy")
        ca.change_grant("web")
        ca.await_request(GRANTS)
        advance(ca, 41 * HOUR)
        before = replaced(feed, before)
        assert "blocked by a proxy" in feed.problem("web")

        ca.revisions["web"] = "later"
        ca.refusals.clear()
        ca.wake()
        replaced(feed, before)
        assert not feed.problem("web")


def test_another_token_may_have_another_grant(ca, tmp_path):
    """As after the copy of a machine has joined as a host of its own."""
    (token := tmp_path / "token").write_text("original")
    with serving(ca) as at, closing(Feed(Servers([at], credentials=TokenFile(token)), ["web"], clock=ca.clock)) as feed:
        before = leaves(feed, "web")
        ca.revisions["web"] = ""
        token.write_text("copy")
        ca.wake()

        assert replaced(feed, before).trust.stamps == {}


def test_the_log_names_what_a_new_leaf_has_lost(ca, caplog):
    ca.domains = ("a", "b")
    with feeding(ca, "web") as feed:
        before = leaves(feed, "web")
        ca.domains = ("a", "c")
        ca.wake()
        replaced(feed, before)

    assert "the new leaf of web lacks web.b;" in caplog.text
