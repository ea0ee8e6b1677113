"""After a refusal for a missing permission, a client logs in again: soon, ever more rarely, and without more tokens."""

from __future__ import annotations

import json
from contextlib import closing, suppress
from datetime import timedelta
from email.message import Message
from pathlib import Path

import pytest

from caserver.client import Answer, Client, ClientError, ClientSettings, UnexpectedResponse
from caserver.client.feed import Feed
from caserver.client.login import AuthMethodLogin, Login
from caserver.client.runtime import Runtime
from caserver.client.servers import Servers
from tests.testkit.client.authorities import Renewed
from tests.testkit.client.feeds import advance, leaves
from tests.testkit.client.logins import Cluster
from tests.testkit.doubles.fake_ca import GRANTS, SIGN, FakeCA, serving
from tests.testkit.doubles.fakes import ManualClock, SeededEntropy
from tests.testkit.waiting import HANG_LIMIT

MINUTE, HOUR = 60, 3600
LACKS = "Permission denied: token with AccessorID '{}' lacks permission 'service:write' on \"{}\""


class Site:
    """A client whose servers give each token the services of the rules at its login."""

    def __init__(self, jwt: Path) -> None:
        self.clock, self.rules = ManualClock(), {"web"}
        self.tokens: dict[str, tuple[float, set[str]]] = {}  # with their end
        self.logins: list[float] = []
        self.most_tokens = 0
        self.failures: dict[str, ClientError] = {}  # by path
        site = self

        class Direct(Client):
            def __init__(self, settings: ClientSettings) -> None:
                self.token = settings.token.reveal() if settings.token else ""

            def call(self, method: str, path: str, **_: object) -> Answer:
                return Answer(Message(), site.answer(path, self.token))

        self.runtime = Runtime(clock=self.clock, entropy=SeededEntropy(), client=Direct)
        jwt.write_text("jwt")
        login = Login(Servers(["a:1"], runtime=self.runtime).call, AuthMethodLogin("m", jwt), runtime=self.runtime)
        self.servers = Servers(["a:1"], credentials=login, runtime=self.runtime)

    def answer(self, path: str, token: str) -> bytes:
        now = self.clock.monotonic()
        self.tokens = {name: each for name, each in self.tokens.items() if each[0] > now}
        self.logins += [now] * (path == "/v1/acl/login")
        if path in self.failures:
            raise self.failures[path].with_traceback(None)
        if path == "/v1/acl/login":
            self.tokens[token := f"t{len(self.logins)}"] = now + HOUR, {*self.rules}
            self.most_tokens = max(self.most_tokens, len(self.tokens))
            times = {"CreateTime": self.clock.now(), "ExpirationTime": self.clock.now() + timedelta(hours=1)}
            return json.dumps({"SecretID": token, **times}, default=str).encode()
        if path == "/v1/acl/logout":
            del self.tokens[token]
        elif path not in self.tokens[token][1]:
            raise UnexpectedResponse(403, LACKS.format(token, path))
        return b"true"

    def ask(self, seconds: int, *services: str, every: int = 10) -> set[str]:
        """Ask for these services again and again; return those that were allowed at the end."""
        for _ in range(0, seconds, every):
            self.clock.jump(every)
            allowed = set()
            for each in services:
                with suppress(UnexpectedResponse):
                    self.servers.call("GET", each)
                    allowed.add(each)
        return allowed


@pytest.fixture
def site(tmp_path: Path) -> Site:
    return Site(tmp_path / "jwt")


@pytest.mark.parametrize(("forbidden", "within"), [(10, 10), (4 * MINUTE, 70), (20 * MINUTE, 310)])
def test_a_new_rule_takes_effect_within_a_quarter_of_the_time_without_it(
    forbidden: int, within: int, site: Site
) -> None:
    assert site.ask(forbidden, "web", "pay") == {"web"}

    site.rules.add("pay")

    assert site.ask(within, "web", "pay") == {"web", "pay"}


@pytest.mark.slow
@pytest.mark.parametrize("every", [10, 20 * MINUTE])
def test_a_service_that_stays_forbidden_costs_a_few_logins_and_no_token(every: int, site: Site) -> None:
    assert site.ask(24 * HOUR, "web", "pay", "shop", every=every) == {"web"}

    assert sum(at < 3 * HOUR for at in site.logins) <= 35
    assert sum(at > 3 * HOUR for at in site.logins) <= 2 * 21  # as without a refusal
    assert site.most_tokens == 2


def test_the_renewal_after_a_new_rule_needs_no_third_token(site: Site) -> None:
    site.ask(MINUTE, "pay")
    site.rules.add("pay")
    site.ask(MINUTE, "pay")
    before = len(site.logins)

    site.ask(2 * HOUR, "pay")

    assert (len(site.logins) - before, site.most_tokens) == (4, 2)


def test_a_service_that_stays_forbidden_does_not_delay_another_one(site: Site) -> None:
    site.ask(5 * HOUR, "old", every=30)
    site.ask(20, "old", "pay")
    site.rules.add("pay")

    assert site.ask(10, "old", "pay") == {"pay"}


@pytest.mark.parametrize("path", ["/v1/acl/login", "/v1/acl/logout"])
def test_a_failure_keeps_the_token_and_the_pauses(path: str, site: Site) -> None:
    site.ask(20, "pay")
    site.failures[path] = UnexpectedResponse(429, "too many")

    assert site.ask(25 * MINUTE, "web", "pay") == {"web"}
    assert len(site.logins) <= 25


def test_a_denied_service_causes_no_login(site: Site) -> None:
    site.failures["web"] = UnexpectedResponse(403, 'Permission denied: an operator has denied the service "web"')

    site.ask(20 * MINUTE, "web")

    assert len(site.logins) == 1


def test_credentials_of_an_earlier_release_stay_as_they_are(site: Site) -> None:
    credentials = Renewed()
    site.tokens["token 1"] = HOUR, {"web"}
    site.servers = Servers(["a:1"], credentials=credentials, runtime=site.runtime)

    assert (site.ask(MINUTE, "web", "pay"), credentials.number) == ({"web"}, 1)


class PartialCA(FakeCA):
    """Names no grant of ``pay``, as the servers do for a token without that permission."""

    def grant_of(self, service: str) -> dict[str, str]:
        return super().grant_of("web" if service == "pay" else service)


@pytest.mark.parametrize("path", [SIGN, GRANTS])
def test_a_feed_logs_in_again_after_a_refusal_inside_an_answer(path: str, tmp_path: Path) -> None:
    ca, cluster = PartialCA(ManualClock()), Cluster()
    (tmp_path / "jwt").write_text("jwt")
    login = Login(cluster.call, AuthMethodLogin("m", tmp_path / "jwt"), clock=ca.clock)
    if path == SIGN:
        ca.denied["pay"] = LACKS.format("t1", "pay")
    with (
        serving(ca) as address,
        closing(Feed(Servers([address], credentials=login), ["web", "pay"], clock=ca.clock)) as feed,
    ):
        leaves(feed, "web")
        if path == GRANTS:
            ca.change_grant("web")
            ca.await_request(GRANTS)
        cluster.began.clear()

        advance(ca, 10)

        assert cluster.began.wait(HANG_LIMIT)
