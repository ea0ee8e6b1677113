"""The reports of a feed, against a small CA in this process."""

from __future__ import annotations

import base64
import json
import logging
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from datetime import timedelta

import pytest

from caserver.client import Identity
from caserver.client.effect import Effect, Proof, Strength
from caserver.client.failed_orders import BUSY_FOR
from caserver.client.feed import Feed
from caserver.client.login import AuthMethodLogin, Login
from caserver.client.reports import OwnReporter, Reporter
from caserver.client.runtime import Runtime
from caserver.client.servers import Servers, TokenFile
from caserver.pki.effect_report import HEADER, REPEAT_AFTER, SERVICES_MAX, Obstacle
from tests.testkit.doubles.fake_ca import GRANTS, REPORT, ROOTS, SIGN, FakeCA, Refusal, serving
from tests.testkit.doubles.fakes import ManualClock
from tests.testkit.processes.cluster import wait_for
from tests.testkit.waiting import HANG_LIMIT

NAME = "0123456789abcdef"


@pytest.fixture
def ca():
    found = FakeCA()
    found.window = 1
    found.take_reports()
    return found


@contextmanager
def feeding(ca, *services, reporter=OwnReporter, holder="", start_with=None, **options):
    with serving(ca) as address:
        servers = Servers([address], **options)
        reporting = reporter(servers)
        with closing(
            Feed(servers, services or ["web"], reporter=reporting, holder=holder, start_with=start_with)
        ) as feed:
            yield feed, reporting


def asked(ca, path):
    return [each for each in ca.asked if each[1].startswith(path)]


def next_roots(ca):
    """Let the feed take one more answer with the roots."""
    for _ in range(2):
        ca.wake()
        ca.await_request(f"index={ca.index}")


def test_processes_with_one_name_have_different_runs(ca):
    for count in (1, 2):
        with feeding(ca, reporter=lambda servers: Reporter(servers, NAME)) as (_, reporter):
            reporter.update(99, {"web": Effect()})
            ca.await_request(REPORT, count)

    assert len({each.run for each in ca.reports}) == 2


def test_each_step_of_a_revocation_costs_one_report(ca):
    with feeding(ca) as (feed, _):
        (old,) = ca.tags()
        assert ca.reported(confirmed=True).expires_at == feed.identities.leaves["web"].not_after
        ca.rotate()
        new, both = ca.tags()[0], tuple(sorted(ca.tags()))
        ca.reported(path=(new, old))
        ca.shorten()
        ca.reported(path=(new,))
        ca.withdraw()
        ca.reported(roots=(new,))
        next_roots(ca)

    assert [(each.roots, each.path) for (each,) in (report.services for report in ca.reports)] == [
        ((old,), (old,)),
        (both, (new, old)),
        (both, (new,)),
        ((new,), (new,)),
    ]
    assert {each[1] for each in asked(ca, SIGN)} == {f"{SIGN}?reporter=transient"}


def test_a_renewal_within_a_long_window_does_not_hold_back_a_report(ca):
    ca.rotate()
    ca.window, ca.ttl = 3600, timedelta(minutes=30)
    with feeding(ca):
        ca.reported()
        ca.withdraw()
        ca.reported(roots=ca.tags())


def test_an_older_server_gets_no_report_until_it_takes_them():
    ca = FakeCA()
    with feeding(ca) as (feed, _):
        wait_for("a leaf", lambda: feed.identities.leaves or None)
        next_roots(ca)
        assert ([each[1] for each in asked(ca, SIGN)], asked(ca, REPORT)) == ([SIGN], [])
        ca.take_reports()
        ca.reported(confirmed=True)


@pytest.mark.slow
def test_only_changes_are_sent_until_the_server_asks_for_all(ca):
    services = [f"s{number}" for number in range(SERVICES_MAX + 1)]
    with feeding(ca, *services):
        for each in services:
            ca.reported(each)
        ca.reports.clear()
        ca.ttl *= 2
        ca.change_grant("s7")
        ca.reported("s7")
        assert [(len(report.services), report.configured) for report in ca.reports] == [(1, None)]
        ca.reports.clear()
        ca.take_reports("2")
        for each in services:
            ca.reported(each)
        assert [len(each.services) for each in ca.reports] == [SERVICES_MAX, 1]
        assert [report.configured for report in ca.reports] == [tuple(services), None]


def test_a_header_that_always_differs_costs_one_report_for_each_answer_with_roots(ca):
    take = ca.routes[REPORT]

    def report(body, token):
        ca.headers[HEADER] = "of another server"
        return take(body, token)

    ca.routes[REPORT] = report
    with feeding(ca):
        for count in (1, 2, 3):
            ca.await_request(REPORT, count)
            with ca.changed:
                assert len(ca.reports) == count
                ca.headers[HEADER] = "1"
            wait_for("the next query", lambda: f"index={ca.index}" in asked(ca, ROOTS)[-1][1] or None)
            ca.wake()


@pytest.mark.slow
def test_another_token_gets_all_reports_again(ca, tmp_path):
    (file := tmp_path / "token").write_text("first")
    with feeding(ca, credentials=TokenFile(file)):
        ca.reported()
        (tmp_path / "new").write_text("second")
        (tmp_path / "new").replace(file)
        wait_for("a report", lambda: asked(ca, REPORT)[-1][2] == "second" or None)
        wait_for("a query", lambda: asked(ca, ROOTS)[-1][2] == "second" or None)
    assert [report.configured for report in ca.reports] == [("web",)] * 2


def test_another_token_ends_a_long_query(ca, tmp_path):
    file = tmp_path / "token"
    with (
        serving(ca) as address,
        ThreadPoolExecutor() as pool,
        closing(Servers([address], credentials=TokenFile(file))) as servers,
    ):
        servers.presence = {"reporter": NAME}
        last = servers.roots()
        for count, token in enumerate(("first", "second"), 1):
            waiting = pool.submit(servers.roots_after, last, lambda _: None)
            ca.await_request(NAME, count)
            file.write_text(token)
            servers.log_in()
            waiting.result(10)
    assert [token for _, path, token in ca.asked if NAME in path] == ["", "first"]


def test_only_a_login_of_another_subject_names_another_caller(ca, tmp_path):
    def log_in(subject, number):
        claims = base64.urlsafe_b64encode(json.dumps({"iss": "k8s", "sub": subject, "jti": number}).encode())
        file.write_text(f"e30.{claims.decode().rstrip('=')}.signature")
        login.renew()
        wait_for("a login", lambda: servers.log_in().reveal() == str(number) or None)
        return servers.caller

    def token(*_):
        times = {"CreateTime": "2030-01-01T00:00:00Z", "ExpirationTime": "2030-01-01T01:00:00Z"}
        return json.dumps({"SecretID": str(len(asked(ca, "/v1/acl/login"))), **times}).encode()

    file, ca.routes["/v1/acl/login"] = tmp_path / "jwt", token
    ca.routes["/v1/acl/logout"] = lambda *_: b"true"
    with serving(ca) as address:
        login = Login(Servers([address]).call, AuthMethodLogin("k8s", file))
        servers = Servers([address], credentials=login)
        assert log_in("web", 1) == log_in("web", 2) != log_in("db", 3)


@pytest.mark.slow
@pytest.mark.parametrize("status", [403, 404, 409, 429, 500])
def test_a_failed_report_is_logged_once_repeated_and_moves_no_server(ca, status, caplog):
    ca.refusals[REPORT], other = Refusal(status, "no"), FakeCA()
    other.refusals[ROOTS] = Refusal(503, "starting")  # or it would win against a slow first answer
    with ExitStack() as stack, caplog.at_level(logging.WARNING):
        servers = Servers([stack.enter_context(serving(each)) for each in (ca, other)])
        feed = stack.enter_context(closing(Feed(servers, ["web"], reporter=OwnReporter(servers))))
        ca.await_request(REPORT)
        other.asked.clear()
        ca.await_request(REPORT, 2)
        del ca.refusals[REPORT]
        ca.reported(confirmed=True)
        assert (feed.problem("web"), other.asked) == ("", [])
    assert caplog.text.count("cannot report") == 1


def test_a_state_that_returns_is_sent_again_after_a_failed_report(ca):
    with feeding(ca, reporter=lambda servers: Reporter(servers, NAME)) as (_, reporter):
        reporter.update(99, {"web": Effect(obstacle=Obstacle.WRITE_FAILED)})
        ca.reported(obstacle=Obstacle.WRITE_FAILED)
        ca.refusals[REPORT] = Refusal(504, "a proxy has lost the answer")
        reporter.update(99, {"web": Effect(proof=Proof(Strength.DELIVERED))})
        ca.await_request(REPORT, 2)
        reporter.update(99, {"web": Effect(obstacle=Obstacle.WRITE_FAILED)})
        ca.await_request(REPORT, 3)  # long before it would repeat an obstacle
        ca.reports.clear()
        del ca.refusals[REPORT]
        ca.reported(obstacle=Obstacle.WRITE_FAILED)


def test_the_first_report_after_a_start_has_the_leaf_with_the_present_grant(ca):
    with feeding(ca) as (feed, _):
        ca.reported()
    ca.change_grant("web")
    ca.ttl *= 2  # so that the reports tell the leaves apart
    ca.reports.clear()
    answer = ca.routes[GRANTS]

    def late_answer(*request):
        with ca.changed:  # time for a report that comes too early
            ca.changed.wait_for(lambda: ca.reports, 0.3)
        return answer(*request)

    ca.routes[GRANTS] = late_answer
    with feeding(ca, start_with=feed.identities):
        ca.reported()

    assert ca.reports[0].services[0].expires_at > feed.identities.leaves["web"].not_after


def test_the_failure_of_another_service_does_not_bring_the_first_report_forward(ca):
    with feeding(ca) as (feed, _):
        ca.reported()
    ca.change_grant("web")
    ca.reports.clear()
    ca.ttl, ca.denied["db"], answer = 2 * ca.ttl, "Permission denied", ca.routes[GRANTS]

    def late_answer(*request):
        with ca.changed:
            ca.changed.wait_for(lambda: ca.reports, HANG_LIMIT)  # on db
        return answer(*request)

    ca.routes[GRANTS] = late_answer
    with feeding(ca, "web", "db", start_with=feed.identities):
        ca.reported()

    first = next(each for report in ca.reports for each in report.services if each.service == "web")
    assert first.expires_at > feed.identities.leaves["web"].not_after


def test_the_first_report_does_not_wait_for_grants_that_cannot_be_read(ca):
    with feeding(ca) as (feed, _):
        ca.reported()
    ca.change_grant("web")
    ca.reports.clear()
    ca.refusals[GRANTS] = Refusal(403, "Permission denied")

    with feeding(ca, start_with=feed.identities):
        ca.reported(expires_at=feed.identities.leaves["web"].not_after)


def test_a_failing_order_is_reported_with_the_withdrawn_root(ca):
    with feeding(ca):
        ca.reported(obstacle="")
        old, ca.denied["web"] = ca.tags(), "Permission denied"
        ca.rotate(keep=False)
        ca.reported(obstacle=Obstacle.NO_LEAF, roots=ca.tags(), path=old)
        ca.denied.clear()
        ca.reported(obstacle="", path=ca.tags())


def test_an_order_that_a_busy_server_puts_off_is_reported_as_a_failure_only_after_a_minute():
    ca = FakeCA(clock := ManualClock())
    ca.window = 0
    ca.take_reports()
    with feeding(ca, runtime=Runtime(clock)) as (feed, _):
        ca.reported(obstacle="")
        ca.refusals[SIGN] = Refusal(429, "the server is overloaded, try again later", {"Retry-After": "1"})
        ca.rotate()
        wait_for("the refusal", lambda: "overloaded" in feed.problem("web") or None)
        clock.jump(BUSY_FOR - 1)
        ca.take_reports("2")
        next_roots(ca)
        assert not any(service.obstacle for report in ca.reports for service in report.services)

        clock.jump(1)
        ca.wake()

        ca.reported(obstacle=Obstacle.NO_LEAF)


@pytest.mark.parametrize("had_leaf", [False, True])
def test_a_refused_service_without_a_valid_leaf_is_reported_repeatedly(had_leaf):
    ca = FakeCA(clock := ManualClock())
    ca.take_reports()
    ca.denied = {} if had_leaf else {"web": "Permission denied"}

    def report_while_time_passes():
        """A jump closes the connections, so a report may need a retry."""
        clock.jump(0.05)
        ca.wake()
        return ca.reports or None

    with feeding(ca, runtime=Runtime(clock)):
        ca.reported()
        ca.denied["web"] = "Permission denied"
        for seconds in (ca.ttl.total_seconds() + 600, REPEAT_AFTER):
            next_roots(ca)
            ca.reports.clear()
            clock.jump(seconds)
            wait_for("a report", report_while_time_passes)
            ca.reported(expires_at=0, obstacle=Obstacle.NO_LEAF, confirmed=False, verified=False)


@pytest.mark.parametrize("status", [403, 429, 503])
def test_only_a_refusal_reports_a_service_without_a_leaf(ca, status):
    ca.refusals[SIGN] = Refusal(status, "no")
    with feeding(ca) as (feed, reporter):
        wait_for("a failed order", lambda: feed.problem("web") or None)
        reporter.finish(20)
    assert bool(ca.reports) == (status == 403)


def test_a_blocking_query_names_the_process_and_the_holder(ca):
    with feeding(ca, holder="node-1"):
        ca.reported(verified=True)
        ca.await_request(f"{ROOTS}?holder=node-1&index={ca.index}&reporter={ca.reports[0].reporter}&")


def test_a_server_whose_first_report_was_a_change_still_gets_the_list(ca):
    with feeding(ca, reporter=lambda servers: Reporter(servers, NAME)) as (_, reporter):
        reporter.update(99, {"web": Effect()})
        ca.reported()
        ca.await_request("index=")
        ca.headers[HEADER] = "2"
        reporter.update(99, {"web": Effect(proof=Proof(Strength.DELIVERED))})
        ca.reported(confirmed=True)
        wait_for("the list", lambda: ca.wake() or ca.reports[-1].configured)


def test_a_leaf_that_the_clock_of_the_host_rejects_is_reported():
    ca, clock = FakeCA(ManualClock()), ManualClock()
    ca.take_reports()
    clock.set_wall(-3600)
    with feeding(ca, runtime=Runtime(clock)):
        ca.reported(obstacle=Obstacle.WRONG_CLOCK)


def test_an_obstacle_is_repeated_with_the_time_that_is_left():
    ca = FakeCA(clock := ManualClock())
    ca.take_reports()
    options = {"reporter": lambda servers: Reporter(servers, NAME, holder="a b"), "runtime": Runtime(clock)}
    with feeding(ca, holder="a b", **options) as (_, reporter):
        reporter.update(99, {"web": Effect(obstacle=Obstacle.RESTART_DUE, restart_at=clock.monotonic() + 100)})
        ca.reported(due_in=100)
        clock.jump(REPEAT_AFTER)
        ca.wake()
        ca.reported(due_in=100 - REPEAT_AFTER)
    assert {each[1] for each in ca.asked if not each[1].startswith(ROOTS)} == {
        f"{REPORT}?holder=a+b",
        f"{SIGN}?holder=a+b&reporter={NAME}",
    }


@pytest.mark.slow
def test_a_report_waits_for_a_pending_change_and_a_failure_does_not(ca):
    with feeding(ca, reporter=lambda servers: Reporter(servers, NAME)) as (feed, reporter):
        reporter.update(99, {"web": Effect(is_pending=True)})
        wait_for("a leaf", lambda: feed.identities.leaves or None)
        ca.wake()
        ca.await_request(f"index={ca.index}")
        assert not ca.reports
        reporter.update(99, {"web": Effect(obstacle=Obstacle.COMMAND_FAILED, is_pending=True)})
        ca.reported(obstacle=Obstacle.COMMAND_FAILED)


def test_each_identity_has_its_own_name_and_says_when_it_ends(ca):
    def two_last_reports():
        with Identity("web", servers=[address]):  # on a busy machine, it ends without its last report
            pass
        found = [each for each in ca.reports if each.is_last]
        return found if len(found) > 1 else None

    with serving(ca) as address:
        last = wait_for("the last reports", two_last_reports)
    assert len({each.reporter for each in last}) == len(last)
    assert {(each.services[0].path, each.services[0].confirmed) for each in last} == {(ca.tags(), True)}
