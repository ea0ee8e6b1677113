"""The feed against a small CA in this process. Clocks move only where a test moves them."""

from __future__ import annotations

import json
import socket
import threading
from contextlib import ExitStack, closing

import pytest

from caserver.client.feed import THREADS, Feed
from caserver.client.leaf import Identities
from caserver.client.servers import FixedToken, Servers
from caserver.client.trust import fingerprint
from caserver.common.environment import SystemClock
from caserver.common.text.fields import Secret
from tests.testkit.builders.mesh import TRUST_DOMAIN
from tests.testkit.client.feeds import HOUR, advance, feeding, leaves, replaced, until
from tests.testkit.doubles.fake_ca import ROOTS, SIGN, FakeCA, Refusal, serving
from tests.testkit.doubles.fakes import ManualClock, SeededEntropy
from tests.testkit.processes.cluster import wait_for
from tests.testkit.traffic.handshake import Proxy, shake
from tests.testkit.waiting import HANG_LIMIT


@pytest.fixture
def ca() -> FakeCA:
    return FakeCA(ManualClock())


def test_two_services_can_talk_with_their_leaves() -> None:
    ca = FakeCA(SystemClock())
    with feeding(ca, "web", "db") as feed:
        found = leaves(feed, "web", "db")

    assert found.bundle is not None
    web, db = (
        Proxy(found.leaves[name].chain_pem, found.leaves[name].key.reveal(), found.bundle.pem) for name in ("web", "db")
    )
    assert shake(web, db) == (
        [f"spiffe://{TRUST_DOMAIN}/ns/default/dc/dc1/svc/db"],
        [f"spiffe://{TRUST_DOMAIN}/ns/default/dc/dc1/svc/web"],
    )
    assert ca.orders == [["db", "web"]]


def test_after_a_rotation_the_new_bundle_comes_first(ca: FakeCA) -> None:
    seen: list[Identities] = []
    ca.window = 0
    with feeding(ca, "web") as feed:
        before = leaves(feed, "web")
        feed.subscribe(seen.append)
        ca.rotate()
        replaced(feed, before)

    assert [len(each.bundle.roots) for each in seen if each.bundle] == [2, 2]
    assert [each.leaves == before.leaves for each in seen] == [True, False]


def test_leaves_under_a_withdrawn_root_are_replaced_at_once(ca: FakeCA) -> None:
    ca.window = 10_000
    with feeding(ca, "web") as feed:
        before = leaves(feed, "web")
        ca.rotate(keep=False)
        after = replaced(feed, before)

    assert after.bundle is not None
    assert len(after.bundle.roots) == 1


def test_a_root_that_the_server_names_as_withdrawn_gets_no_delay(ca):
    with feeding(ca, "web") as feed:
        before = leaves(feed, "web")
        ca.headers["X-Caserver-Withdrawn"] = fingerprint(before.bundle.roots[0])[:8]
        ca.rotate(keep=False)

        assert before.bundle.roots[0] not in replaced(feed, before).bundle.roots


def test_leaves_with_other_dns_names_than_new_ones_are_replaced(ca: FakeCA) -> None:
    ca.window = 0
    with feeding(ca, "web") as feed:
        before = leaves(feed, "web")
        ca.domains = ("service.consul",)
        ca.wake()
        replaced(feed, before)

    assert ca.orders == [["web"], ["web"]]


def test_a_leaf_is_renewed_at_half_of_its_life(ca: FakeCA) -> None:
    with feeding(ca, "web") as feed:
        before = leaves(feed, "web")
        advance(ca, 30 * HOUR)
        ca.await_request(ROOTS, 3)  # the second question is answered, and the clock was read
        assert feed.identities == before
        advance(ca, 10 * HOUR)
        replaced(feed, before)

    assert ca.orders == [["web"], ["web"]]


@pytest.mark.parametrize("wrong", [60 * HOUR, -60 * HOUR])
def test_a_wrong_clock_of_the_host_does_not_matter(ca: FakeCA, wrong: float) -> None:
    clock = ManualClock()
    clock.set_wall(wrong)
    with feeding(ca, "web", clock=clock) as feed:
        before = leaves(feed, "web")
        for count, hours in enumerate((30, 10), 3):
            assert feed.identities == before
            clock.jump(hours * HOUR)
            advance(ca, hours * HOUR)
            ca.await_request(ROOTS, count)
        replaced(feed, before)

    assert ca.orders == [["web"], ["web"]]


def test_one_line_of_the_log_names_all_services_with_a_problem(ca: FakeCA, caplog: pytest.LogCaptureFixture) -> None:
    ca.denied = {name: f"Permission denied: {name}" for name in ("a", "b")}
    with feeding(ca, "a", "b", "web") as feed:
        leaves(feed, "web")

    advice = "if the name is mistyped, correct it; otherwise run: caserver doctor"
    assert caplog.messages == [f"cannot get certificates for a, b: Permission denied: a; {advice}"]


@pytest.mark.parametrize("text", ["Access is restricted\nby a setting", "Permission denied: the login was refused"])
def test_the_refusal_of_a_whole_order_does_not_blame_the_name(ca: FakeCA, caplog, text: str) -> None:
    ca.refusals[SIGN] = Refusal(403, text)
    with feeding(ca, "web"):
        wait_for("the warning", lambda: caplog.messages or None)

    assert caplog.messages == [f"cannot get certificates for web: Unexpected response code: 403 ({text})"]


def test_an_unknown_token_is_explained(ca: FakeCA, caplog: pytest.LogCaptureFixture) -> None:
    ca.refusals[SIGN] = Refusal(403, "ACL not found")
    with feeding(ca, "web"):
        wait_for("the warning", lambda: caplog.messages or None)

    assert "403 (ACL not found); the token has expired, was deleted" in caplog.messages[0]


def test_a_denied_service_does_not_keep_others_from_their_leaves(ca: FakeCA) -> None:
    ca.denied["old"] = "Permission denied: old is denied"
    with feeding(ca, "old", "web") as feed:
        leaves(feed, "web")
        problem = feed.problem("old")
        del ca.denied["old"]
        advance(ca, 60)
        leaves(feed, "old")

        assert problem == "Permission denied: old is denied"
        assert not feed.problem("old")


def test_a_restart_continues_with_the_former_leaves(ca: FakeCA) -> None:
    with feeding(ca, "web", "db") as feed:
        before = leaves(feed, "web", "db")
    with feeding(ca, "web", "api", start_with=before) as feed:
        assert dict(feed.identities.leaves) == {"web": before.leaves["web"]}
        assert feed.identities.bundle == before.bundle
        after = leaves(feed, "api")

    assert after.leaves["web"] == before.leaves["web"]
    assert after.version == before.version + 2  # the start, and the leaf of api; no bundle that equals the last one


def test_without_servers_the_feed_says_why_and_keeps_its_leaves(ca: FakeCA) -> None:
    with feeding(ca, "web") as feed:
        before = leaves(feed, "web")
    ca.refusals = {ROOTS: Refusal(500, "No cluster leader")}
    with feeding(ca, "web", "db", start_with=before) as feed:
        ca.await_request(ROOTS, 3)

        assert feed.identities.leaves == before.leaves
        assert feed.problem("db") == "Unexpected response code: 500 (No cluster leader)"


def test_an_overloaded_server_is_asked_again_when_it_says(ca: FakeCA) -> None:
    ca.refusals = {SIGN: Refusal(429, "Rate limit reached, try again later", {"Retry-After": "1000"})}
    with feeding(ca, "web") as feed:
        wait_for("the refusal", lambda: feed.problem("web") or None)
        ca.refusals = {}
        advance(ca, 999)
        ca.await_request(ROOTS, 3)
        assert not ca.orders
        advance(ca, 600)
        leaves(feed, "web")


def test_leaves_beyond_the_signing_limit_follow_without_a_backoff(ca: FakeCA, caplog: pytest.LogCaptureFixture) -> None:
    def sign_only_one(body: bytes, _token: str) -> bytes:
        first, *others = json.loads(body)["CSRs"]
        return json.dumps(ca.sign([first]) + [{"Error": "Rate limit reached", "Status": 429}] * len(others)).encode()

    ca.routes[SIGN] = sign_only_one
    with feeding(ca, "db", "web") as feed:
        leaves(feed, "db", "web")  # the clock stands still, so a backoff would never end

    assert (ca.orders, caplog.messages) == ([["db"], ["web"]], [])


def test_a_feed_that_does_not_spread_its_orders_follows_a_rotation_at_once(ca: FakeCA) -> None:
    with serving(ca) as address, closing(Feed(Servers([address]), ["web"], clock=ca.clock, spreads=False)) as feed:
        before = leaves(feed, "web")
        ca.rotate()

        assert len(replaced(feed, before).leaves["web"].chain) == 2


def test_a_leaf_for_another_service_is_refused(ca: FakeCA) -> None:
    ca.signs_for["web"] = "db"
    with feeding(ca, "web") as feed:
        problem = wait_for("the refusal", lambda: feed.problem("web") or None)

        assert "signed a leaf for spiffe://" in problem
        assert not feed.identities.leaves


def test_closing_ends_a_blocking_query(ca: FakeCA) -> None:
    with serving(ca) as address:
        feed = Feed(Servers([address]), ["web"], clock=ca.clock, entropy=SeededEntropy())
        leaves(feed, "web")
        ca.await_request(ROOTS, 2)
        feed.close()
        threads = [each for each in threading.enumerate() if each.name == THREADS]
        for each in threads:
            each.join(HANG_LIMIT)

        assert not any(each.is_alive() for each in threads)


@pytest.mark.parametrize("trust_domain", ["other.consul", TRUST_DOMAIN])
def test_a_server_of_another_ca_is_skipped_and_sees_no_token(
    ca: FakeCA, trust_domain: str, caplog: pytest.LogCaptureFixture
) -> None:
    other, seen = FakeCA(trust_domain=trust_domain), list[Identities]()
    with ExitStack() as first, serving(other) as second, serving(ca) as third:
        servers = Servers([first.enter_context(serving(ca)), second, third], credentials=FixedToken(Secret("secret")))
        with closing(Feed(servers, ["web"], clock=ca.clock)) as feed:
            before = leaves(feed, "web")
            feed.subscribe(seen.append)
            first.close()
            wait_for("the warning", lambda: f"skipped the server {second}" in caplog.text or None)
            assert not seen
            ca.rotate(keep=False)
            replaced(feed, before)

    assert {token for _, _, token in other.asked} == {""}


def test_the_roots_of_an_accepted_ca_wait_for_its_first_leaf() -> None:
    with feeding(FakeCA(origin="dev"), "web", "db") as feed:
        before = leaves(feed, "web", "db")
    restarted = FakeCA(trust_domain="new.consul", origin="dev")
    restarted.denied = {"web": "not yet", "db": "never"}
    with feeding(restarted, "web", "db", start_with=before) as feed:
        wait_for("the refusal", lambda: feed.problem("web") or None)
        assert feed.identities.bundle == before.bundle
        del restarted.denied["web"]
        after = replaced(feed, before)

    assert after.bundle is not None
    assert after.bundle.accepts(after.leaves["web"])
    assert "db" not in after.leaves


def test_a_new_client_leaves_a_cluster_that_gives_it_no_leaf() -> None:
    empty = FakeCA(trust_domain="empty.consul")
    empty.refusals = {SIGN: Refusal(403, "ACL not found")}
    with serving(empty) as first, serving(FakeCA()) as second, closing(Feed(Servers([first, second]), ["web"])) as feed:
        assert leaves(feed, "web").leaves["web"].trust_domain == TRUST_DOMAIN


def test_a_hanging_login_does_not_delay_a_withdrawal(ca: FakeCA) -> None:
    ended = threading.Event()

    class Hanging(FixedToken):
        def token(self) -> None:
            ended.wait()

    with feeding(ca, "web") as feed:
        before = leaves(feed, "web")
    with serving(ca) as address, ExitStack() as stack:
        feed = Feed(Servers([address], credentials=Hanging(None)), ["web"], start_with=before, clock=ca.clock)
        stack.callback(ended.set)
        stack.callback(feed.close)
        ca.rotate(keep=False)
        until(feed, lambda found: found.bundle != before.bundle)


def test_a_hanging_server_is_passed_while_the_others_elect_a_leader(ca: FakeCA) -> None:
    ca.refusals = {ROOTS: Refusal(500, "No cluster leader")}
    with socket.create_server(("127.0.0.1", 0)) as hanging, serving(ca) as address:
        servers = Servers([f"127.0.0.1:{hanging.getsockname()[1]}", address])
        with closing(Feed(servers, ["web"], clock=ca.clock)) as feed:
            ca.await_request(ROOTS)
            ca.refusals = {}
            leaves(feed, "web")


def test_slow_servers_sign_one_leaf(ca: FakeCA) -> None:
    ca.delay = 1.2  # more than the head start of a server
    with serving(ca) as one, serving(ca) as two, closing(Feed(Servers([one, two]), ["web"], clock=ca.clock)) as feed:
        leaves(feed, "web")

    assert ca.orders == [["web"]]


def test_a_resumed_machine_renews_without_a_word_from_the_server() -> None:
    here, there = ManualClock(), ManualClock()
    ca = FakeCA(there)
    with feeding(ca, "web", clock=here) as feed:
        before = leaves(feed, "web")
        ca.await_request(ROOTS, 2)
        there.jump(96 * HOUR)
        here.set_wall(96 * HOUR)
        replaced(feed, before)
