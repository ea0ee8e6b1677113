"""Events of the forecast, for each kind of root, for tokens and for HTTPS certificates."""

from __future__ import annotations

import pytest

from caserver.common.text.times import format_time
from caserver.errors import ProviderUnavailable
from caserver.server.authority.upkeep.forecast import NOTICES, fails_at, https_certificate, is_urgent, notice
from caserver.server.operations.ca import Expiry
from caserver.server.state.stored.commands import SetIntermediate
from tests.testkit.builders.vault_configs import VAULT
from tests.testkit.doubles.external import FakeVault
from tests.testkit.doubles.fakes import FakeLog, ManualClock
from tests.testkit.rigs.nodes import DAY, Node, build_node, initial_configuration, leading_node, operator_root, running

HOUR = 3600


def shown(node: Node) -> list[tuple[str, str, str, bool]]:
    """Return the events without the IDs of roots."""
    return [
        (each.subject.partition(" ")[0], each.action.partition(":")[0], format_time(each.act_at), each.automatic)
        for each in node.authority.expiries
    ]


async def later(node: Node, seconds: float) -> None:
    """Wait without all the checks in between."""
    await node.clock.advance(100)  # the clock must be watched before anything is removed
    node.clock.jump(seconds - 100)
    await node.clock.advance(0)


async def test_an_operator_must_replace_his_own_root() -> None:
    async with leading_node(initial_configuration(auto_rotate=True, **operator_root("ec-256", days=365))) as node:
        assert shown(node) == [
            (
                "Root",
                "Save your next root in root.pem, and its key in root.key; then run",
                "2027-01-22T00:00:00Z",
                False,
            )
        ]
        assert fails_at(node.authority.expiries) == node.authority.expiries[0].expires_at


async def test_a_rotation_leaves_a_former_root_and_a_cross_signed_certificate() -> None:
    async with leading_node() as node:
        await node.configure({"PrivateKeyBits": 384, "CSRMaxPerSecond": 0})
        assert shown(node) == [
            ("Root", "Leave it out of new leaves", "2026-03-08T12:00:00Z", True),
            ("Former", "Remove it", "2026-03-11T12:00:01Z", True),
            ("Root", "To replace the root, run", "2036-02-17T11:55:00Z", False),
        ]
        crossed, former, active = node.authority.expiries
        old, new = former.subject.removeprefix("Former root "), active.subject.removeprefix("Root ")
        assert crossed.subject == f"Root {new}, cross-signed by {old}"
        await later(node, 7 * DAY + 10)
        assert [event for event, *_ in shown(node)] == ["Former", "Root"]


async def test_the_intermediate_is_renewed_when_the_forecast_says() -> None:
    clock = ManualClock()
    server = FakeVault(clock)
    async with running(build_node(FakeLog(), clock=clock, server=server, initial=initial_configuration())) as node:
        await node.configure(VAULT, provider="vault")
        await later(node, 11 * DAY)
        intermediate, root = node.authority.expiries
        assert (intermediate.subject, intermediate.automatic) == ("Intermediate certificate", True)
        assert ("default issuer in Vault" in root.action, root.automatic) == (True, False)

        server.down = ProviderUnavailable("asleep")
        await later(node, intermediate.act_at - clock.now().timestamp() - 10)
        assert node.authority.expiries[0].problem == ""
        await node.clock.advance(20)
        (failed, _) = node.authority.expiries
        assert failed.problem.endswith("could not be renewed: asleep")
        assert fails_at(node.authority.expiries) == intermediate.expires_at
        assert node.log.applied(SetIntermediate) == []
        server.down = None
        await node.clock.advance(60)
        assert len(node.log.applied(SetIntermediate)) == 1


@pytest.mark.parametrize("renewed", [True, False])
async def test_the_token_of_the_provider_is_renewed_or_must_be_replaced(renewed: bool) -> None:
    clock = ManualClock()
    server = FakeVault(clock)
    begin = int(clock.now().timestamp())
    server.token_expires_at = begin + 30 * HOUR
    server.token_renews_at = begin + 20 * HOUR if renewed else None
    async with running(build_node(FakeLog(), clock=clock, server=server, initial=initial_configuration())) as node:
        await node.configure(VAULT, provider="vault")
        await node.clock.advance(60)
        token = node.authority.expiries[0]
        assert token.subject == "Vault token"
        assert (token.automatic, token.act_at - begin) == (renewed, (20 if renewed else 30) * HOUR)
        node.log.step_down()
        await node.clock.advance(1)
        assert "Vault token" not in [each.subject for each in node.authority.expiries]


def test_short_lived_certificates_are_announced_in_their_last_third() -> None:
    certificate = https_certificate("ca1", 0, 90 * DAY)

    assert [notice(certificate, day * DAY) for day in (1, 59, 60, 76, 82, 95)] == [
        None,
        None,
        NOTICES[2],
        NOTICES[1],
        NOTICES[0],
        NOTICES[0],
    ]


@pytest.mark.parametrize(("lifetime", "margin"), [(825 * DAY, 7 * DAY), (90 * DAY, 7 * DAY), (DAY, 4 * 3600)])
def test_a_person_must_replace_an_https_certificate_before_it_expires(lifetime, margin):
    certificate = https_certificate("ca1", 0, lifetime)

    assert (certificate.act_at, fails_at([certificate])) == (lifetime - margin, lifetime)


def test_a_certificate_for_a_day_is_urgent_only_in_its_last_third() -> None:
    certificate = https_certificate("ca1", 0, DAY)

    assert [is_urgent(certificate, hour * 3600) for hour in (1, 15, 16, 25)] == [False, False, True, True]


def test_an_automatic_action_needs_no_notice_and_no_person() -> None:
    event = Expiry("Root", "Replace it", DAY, 2 * DAY, automatic=True)

    assert (notice(event, DAY), fails_at([event])) == (None, None)
