from __future__ import annotations

import asyncio
from contextlib import suppress
from datetime import UTC, datetime

import pytest
from structlog.testing import capture_logs

from caserver.health.faults import Fault
from caserver.server.daemon.health import LEADERLESS_MAX, STALLED_AFTER, UNLISTED_FOR, Health, Validity
from caserver.server.internode.addresses import ServerAddress
from caserver.server.internode.releases import Release
from caserver.server.keys.key_ids import KeyIDs
from caserver.server.keys.keyring import Keyring
from caserver.server.operations.ca import Expiry
from caserver.server.state.stored.commands import Initialize
from tests.testkit.builders.states import CLUSTER_ID, NOW, stored
from tests.testkit.doubles.fake_raft import FakeRaft
from tests.testkit.doubles.fakes import FakeLog, ManualClock, settle

DAY, HOUR = 86400, 3600
VALIDITY: Validity = datetime(2020, 1, 1, tzinfo=UTC), datetime(2100, 1, 1, tzinfo=UTC)
KEYRING = Keyring([bytes(32)])


class Rig:
    """The health of a server whose log and clock the test controls."""

    def __init__(
        self, *, now: datetime = datetime(2026, 3, 1, tzinfo=UTC), certificate: Validity | None = None, **options
    ) -> None:
        self.log, self.clock = FakeLog(), ManualClock(now)
        self.raft = FakeRaft(self.log)
        self.expiries: list[Expiry] = []
        self.health = Health(
            self.log,
            self.raft,
            clock=self.clock,
            keys=KeyIDs(KEYRING),
            certificate=lambda: certificate,
            faults=lambda: [Fault("ClockSkew", "the clock is wrong")],
            expiries=lambda: self.expiries,
            **options,
        )

    @property
    def seen(self) -> tuple[bool, list[str]]:
        readiness = self.health.readiness()
        return readiness.ready, [each.code for each in readiness.degraded]


async def test_a_server_is_ready_for_a_while_after_it_lost_its_leader() -> None:
    rig = Rig()
    assert rig.seen == (False, ["NoLeader", "ClockSkew"])  # nothing is known yet

    watching = asyncio.ensure_future(rig.health.watch_leader())
    await settle()
    assert rig.seen == (True, ["ClockSkew"])
    rig.log.step_down()
    await rig.clock.advance(LEADERLESS_MAX - 1)
    assert rig.seen == (True, ["NoLeader", "ClockSkew"])
    await rig.clock.advance(1)
    assert rig.seen == (False, ["NoLeader", "ClockSkew"])
    rig.log.become_leader()
    await settle()
    assert rig.seen == (True, ["ClockSkew"])

    watching.cancel()
    with suppress(asyncio.CancelledError):
        await watching


async def test_a_server_that_is_not_listed_is_not_ready_and_names_the_command() -> None:
    rig = Rig()
    rig.log.addresses = {"n1": ServerAddress("fd00::4", 8300)}
    watches = [asyncio.ensure_future(each()) for each in (rig.health.watch_leader, rig.health.watch_list)]
    with capture_logs() as logs:
        for seconds in (UNLISTED_FOR / 2, 10 * UNLISTED_FOR):  # only the second time is worth a line
            rig.log.set_listed("n1", listed=True)
            await rig.clock.advance(UNLISTED_FOR)
            assert rig.seen == (True, ["ClockSkew"])
            rig.log.set_listed("n1", listed=False)
            await rig.clock.advance(seconds)
            assert rig.seen == (False, ["NotListed", "ClockSkew"])

    reason = rig.health.readiness().degraded[0].reason
    assert reason.endswith("run: caserver cluster add n1 '-address=[fd00::4]:8300'")
    assert [each["reason"] for each in logs] == [reason]
    for each in watches:
        each.cancel()
    await asyncio.gather(*watches, return_exceptions=True)


async def test_the_release_of_a_removed_server_is_no_problem_any_more() -> None:
    rig = Rig()
    rig.log.set_listed("n2", listed=True)
    rig.log.releases = {"n2": Release("9.0.0", 9, "n2 has another release")}
    assert "IncompatibleRelease" in rig.seen[1]

    rig.log.set_listed("n2", listed=False)
    assert "IncompatibleRelease" not in rig.seen[1]


async def test_a_stalled_log_or_a_missing_key_makes_a_server_not_ready() -> None:
    rig = Rig()
    rig.raft.silent_for = STALLED_AFTER + 1
    sealed = Keyring([b"?" * 32]).seal(b"h" * 32, purpose="acl/hmac-key", nonce=bytes(12))
    rig.log.commit(Initialize(NOW, CLUSTER_ID, stored(), sealed))

    assert rig.seen == (False, ["LogStalled", "KeyNotHeld", "NoLeader", "ClockSkew"])


@pytest.mark.parametrize(
    ("year", "text"),
    [(2019, "is not valid before 2020-01-01"), (2095, None), (2101, "expired at 2100-01-01")],
)
def test_an_https_certificate_is_a_problem_outside_its_validity(year: int, text: str | None) -> None:
    rig = Rig(now=datetime(year, 6, 1, tzinfo=UTC), certificate=VALIDITY)
    problems = {each.code: each.reason for each in rig.health.readiness().degraded}

    assert ("CertificateInvalid" in problems) == (text is not None)
    assert text is None or text in problems["CertificateInvalid"]


@pytest.mark.parametrize(("year", "needed", "ready"), [(2101, True, False), (2101, False, True), (2095, True, True)])
async def test_a_server_whose_clients_cannot_connect_is_not_ready(year, needed, ready):
    rig = Rig(now=datetime(year, 6, 1, tzinfo=UTC), certificate=VALIDITY, needs_https=lambda: needed)
    rig.log.become_leader()
    watching = asyncio.ensure_future(rig.health.watch_leader())
    await settle()
    watching.cancel()

    assert rig.seen[0] == ready


@pytest.mark.parametrize(("year", "listed"), [(2019, True), (2091, False), (2092, True), (2101, True)])
def test_the_code_of_the_first_release_warns_in_the_last_tenth_of_a_certificate(year: int, listed: bool) -> None:
    rig = Rig(now=datetime(year, 6, 1, tzinfo=UTC), certificate=VALIDITY)

    assert ("CertificateExpires" in rig.seen[1]) == listed


async def test_a_warning_is_logged_once_at_each_notice() -> None:
    rig = Rig()
    begin = int(rig.clock.now().timestamp())
    rig.expiries = [
        Expiry("Root a", "Rotate the root", begin + 100 * DAY, begin + 107 * DAY, automatic=False),
        Expiry("Root b", "Remove it", begin + DAY, begin + DAY, automatic=True),
    ]
    watching = asyncio.ensure_future(rig.health.watch_expiry())
    warned = []
    with capture_logs() as logs:
        for day in range(120):
            rig.clock.jump(DAY)
            await rig.clock.advance(0)
            rig.log.become_leader()
            warned += [day + 1] * len(logs)
            logs.clear()

    assert warned == [10, 70, 93, 99]
    assert [each.subject for each in rig.health.readiness().expiring] == ["Root a"]
    watching.cancel()
    with suppress(asyncio.CancelledError):
        await watching


async def test_a_new_certificate_is_announced_again() -> None:
    rig = Rig()
    watching = asyncio.ensure_future(rig.health.watch_expiry())
    with capture_logs() as logs:
        for _ in range(3):
            expires = int(rig.clock.now().timestamp()) + 5 * DAY
            rig.expiries = [Expiry("Vault token", "Set a new Token", expires, expires, automatic=False)]
            await rig.clock.advance(HOUR)

    assert [each["subject"] for each in logs] == ["Vault token"] * 3
    watching.cancel()
    with suppress(asyncio.CancelledError):
        await watching
