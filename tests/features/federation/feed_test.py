"""The feed follows the bundles of partners and the keys of JWT-SVIDs."""

from __future__ import annotations

import json
from contextlib import closing

import pytest
from msgspec.structs import replace

from caserver.client.feed import Feed
from caserver.client.servers import Servers, TokenFile
from caserver.client.state_file import read_state, write_state
from caserver.pki.bundle_list import HEADER
from caserver.pki.jwt_key import JWTKey
from tests.testkit.client.feeds import feeding, leaves, until
from tests.testkit.doubles.fake_ca import SIGN, FakeCA, Refusal, serving
from tests.testkit.doubles.fakes import ManualClock
from tests.testkit.doubles.partners import BUNDLES, Domain, Federation, TokenKey
from tests.testkit.processes.cluster import wait_for

A, B = Domain("a.example"), Domain("b.example", "ec-521")


@pytest.fixture
def ca():
    return FakeCA(ManualClock())


@pytest.fixture
def federation(ca):
    found = Federation(ca)
    found.add(A.offer("web"))
    return found


def test_without_the_header_nothing_is_asked_or_stored(ca, tmp_path):
    with feeding(ca, "web") as feed:
        write_state(tmp_path / "state", leaves(feed, "web"))

    assert not [each for each in ca.asked if BUNDLES in each[1]]
    assert [*json.loads((tmp_path / "state").read_bytes())] == ["version", "bundle", "leaves", "trust"]


def test_the_first_leaf_waits_for_the_bundles_but_the_roots_do_not(ca, federation):
    federation.change(is_held=True, key=TokenKey())
    with feeding(ca, "web", "db") as feed:
        ca.await_request(BUNDLES)
        ca.rotate()
        until(feed, lambda found: found.bundle is not None and len(found.bundle.roots) == 2)
        assert not ca.orders
        federation.change(is_held=False)
        found = leaves(feed, "web", "db")

    assert (found.foreign("web"), found.foreign("db")) == ((A.bundle,), ())
    assert found.bundles.jwt_keys == (TokenKey().public,)
    assert A.root not in found.bundle.roots


def test_a_failure_keeps_the_bundles_and_is_a_problem(ca, federation):
    with feeding(ca, "web") as feed:
        before = leaves(feed, "web")
        ca.routes[BUNDLES] = lambda *_: b"<html>"
        federation.remove(A.name)
        assert "something else than bundles" in wait_for("a problem", lambda: feed.problem("web") or None)
        assert feed.identities.foreign("web") == (A.bundle,)
    with feeding(ca, "web", "db", start_with=before) as feed:
        assert leaves(feed, "db").foreign("web") == (A.bundle,)


def test_an_answer_of_another_trust_domain_is_ignored(ca, federation):
    other = Federation(FakeCA(trust_domain="other.example"))
    other.add(B.offer("web"))
    ca.routes[BUNDLES] = other.ca.routes[BUNDLES]
    with feeding(ca, "web") as feed:
        assert leaves(feed, "web").foreign("web") == ()
        assert "other.example" in feed.problem("web")


def test_unreadable_roots_and_keys_are_left_out(ca, federation):
    federation.add(replace(A.offer("web"), roots=(b"junk", A.root), jwt_keys=(JWTKey("k", b"junk"),)))
    with feeding(ca, "web") as feed:
        partner = leaves(feed, "web").bundles.partners[A.name]

    assert (partner.roots, partner.jwt_keys) == ((A.root,), ())


def test_a_host_without_a_token_learns_of_removals_and_with_one_of_new_partners(ca, federation, tmp_path):
    federation.token, file = "good", tmp_path / "token"
    file.write_text("good")
    with (
        serving(ca) as address,
        closing(Feed(Servers([address], credentials=TokenFile(file)), ["web"], clock=ca.clock)) as feed,
    ):
        leaves(feed, "web")
        file.unlink()
        federation.change(partners={B.name: B.offer("web")})
        until(feed, lambda found: not found.foreign("web"))
        file.write_text("good")
        until(feed, lambda found: found.foreign("web") == (B.bundle,))


def test_the_first_leaf_comes_with_its_partners_although_the_first_question_was_refused(ca, federation):
    federation.token, answer = "not this one", ca.routes[BUNDLES]

    def refuse_once(body, token):
        found, federation.token = answer(body, token), ""
        return found

    ca.routes[BUNDLES] = refuse_once
    with feeding(ca, "web") as feed:
        assert leaves(feed, "web").foreign("web") == (A.bundle,)


def test_a_removed_partner_stays_away_after_a_restart_and_an_old_backup(ca, federation, tmp_path, caplog):
    with feeding(ca, "web") as feed:
        leaves(feed, "web")
        federation.remove(A.name)
        write_state(tmp_path / "state", until(feed, lambda found: not found.foreign("web")))
    federation.change(partners={A.name: A.offer("web"), B.name: B.offer("web")}, removed={})

    with feeding(ca, "web", start_with=read_state(tmp_path / "state")) as feed:
        assert until(feed, lambda found: bool(found.foreign("web"))).foreign("web") == (B.bundle,)
        federation.remove(B.name)
        until(feed, lambda found: not found.foreign("web"))

    assert caplog.text.count("the partner 'a.example' is not followed") == 1


def test_the_bundles_end_with_the_header(ca, federation):
    with feeding(ca, "web") as feed:
        leaves(feed, "web")
        del ca.headers[HEADER]
        ca.wake()
        until(feed, lambda found: not found.foreign("web"))


def test_a_host_that_moves_to_another_ca_forgets_its_partners_with_the_first_leaf(ca, federation):
    federation.add(B.offer("web"))
    with feeding(ca, "web") as feed:
        leaves(feed, "web")
        federation.remove(B.name)
        before = until(feed, lambda found: B.name in found.bundles.removed)
    new = FakeCA(ca.clock, trust_domain="new.example")
    Federation(new).add(B.offer("web"))
    new.refusals[SIGN] = Refusal(500, "not yet")

    with serving(new) as address:
        feed = Feed(Servers([address]), ["web"], start_with=before, trust_domain="new.example", clock=ca.clock)
        with closing(feed):
            wait_for("a failed order", lambda: "not yet" in feed.problem("web") or None)
            assert feed.identities.foreign("web") == (A.bundle,)
            new.refusals.clear()
            ca.clock.jump(5)
            new.wake()
            found = until(feed, lambda found: found.bundle.trust_domain == "new.example")

    assert (found.foreign("web"), found.bundles.removed) == ((B.bundle,), {})


def test_a_partner_that_a_backup_brings_back_is_a_problem(ca, federation):
    with feeding(ca, "web") as feed:
        leaves(feed, "web")
        federation.remove(A.name)
        until(feed, lambda found: not found.foreign("web"))

        federation.add(A.offer("web"))

        assert "remove it again" in wait_for("a problem", lambda: feed.problem("web") or None)
        assert feed.identities.foreign("web") == ()


def test_such_a_partner_is_no_problem_for_a_host_without_its_services(ca, federation):
    with feeding(ca, "web") as feed:
        leaves(feed, "web")
        federation.remove(A.name)
        until(feed, lambda found: not found.foreign("web"))

        federation.add(A.offer("db"))
        for key in (TokenKey("second"), TokenKey("third")):  # the second answer follows the report of the first
            federation.change(key=key)
            until(feed, lambda found, key=key: key.public in found.bundles.jwt_keys)

        assert feed.problem("web") == ""
