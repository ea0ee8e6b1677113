from __future__ import annotations

from collections.abc import Sequence

from caserver.client.leaf import Leaf, read_leaf
from caserver.client.renewal import Renewals, is_accepted
from caserver.fields import Secret
from caserver.pki.certificates import describe
from caserver.pki.diagnosis import Root, TrustBundle
from tests.testkit.fakes import SeededEntropy
from tests.testkit.keys import key_pem
from tests.testkit.mesh import LEAF_KEY, NOW, TRUST_DOMAIN, crossed, leaf, order, root

NOW_SECONDS = NOW.timestamp()
HOUR = 3600
OLD, NEW = root("ec-256"), root("ec-384")


def signed(
    issuer: str = OLD, issuer_key: str = "ec-256", *, service: str = "web", hours: int = 72, chain: str = ""
) -> Leaf:
    return read_leaf(leaf(issuer, issuer_key, order(service, hours=hours)) + chain, Secret(key_pem(LEAF_KEY)))


def bundle(*roots: str) -> TrustBundle:
    """The last root is the active one."""
    return TrustBundle(
        TRUST_DOMAIN,
        tuple(Root(describe(each).id, each, None, describe(each).signing_key_id, each == roots[-1]) for each in roots),
    )


def planned(leaves: Sequence[Leaf]) -> Renewals:
    renewals = Renewals([each.service for each in leaves], SeededEntropy())
    for each in leaves:
        renewals.received(each, NOW_SECONDS)
    return renewals


def instants(renewals: Renewals, step: float, until: float) -> list[float]:
    """Return after how many seconds each service is due."""
    found, seen, at = [], 0, 0.0
    while at <= until:
        number = len(renewals.due(NOW_SECONDS + at, 1000))
        found += [at] * (number - seen)
        seen, at = number, at + step
    return found


def test_everything_is_due_at_first_the_most_urgent_leaf_before_others() -> None:
    renewals = Renewals(["b", "a", "c"], SeededEntropy())
    renewals.failed("a", 0.0)

    assert renewals.due(100.0, 2) == ["b", "c"]
    assert renewals.due(100.0, 3) == ["b", "c", "a"]


def test_renewals_are_spread_around_half_of_the_life() -> None:
    found = instants(planned([signed(service=f"s{number}") for number in range(100)]), HOUR, 72 * HOUR)

    assert len(found) == 100
    assert 32 * HOUR <= min(found) < 34 * HOUR
    assert 38 * HOUR < max(found) <= 40 * HOUR


def test_a_leaf_that_expires_soon_with_its_root_is_not_renewed_all_the_time() -> None:
    web = signed()
    renewals = planned([web])
    renewals.received(web, web.not_after - 1)

    assert renewals.next_due() == web.not_after + 4


def test_failures_are_repeated_ever_more_rarely() -> None:
    renewals, now, pauses = Renewals(["web"], SeededEntropy()), 0.0, []
    for _ in range(12):
        renewals.failed("web", now)
        pauses.append(renewals.next_due() - now)
        now = renewals.next_due()

    assert 0.5 <= pauses[0] <= 1.0
    assert all(30.0 <= each <= 60.0 for each in pauses[6:])


def test_the_end_of_a_long_outage_is_noticed_soon() -> None:
    renewals = Renewals(["web"], SeededEntropy())
    for _ in range(2000):
        renewals.failed("web", 0.0, is_outage=True)

    assert renewals.next_due() <= 7.0


def test_a_server_decides_when_to_ask_again() -> None:
    renewals = Renewals(["web"], SeededEntropy())
    renewals.failed("web", 0.0, retry_after=100.0)

    assert 100.0 <= renewals.next_due() <= 150.0


def test_after_a_rotation_leaves_move_to_the_new_root_within_the_window() -> None:
    old = [signed(service=f"s{number}") for number in range(50)]
    new = signed(NEW, "ec-384", service="new")
    renewals = planned([*old, new])
    renewals.follow([*old, new], bundle(OLD, NEW), (), 600.0, NOW_SECONDS)
    found = instants(renewals, 10.0, 600.0)

    assert len(found) == 50
    assert min(found) < 60
    assert max(found) > 540


def test_a_leaf_whose_root_was_withdrawn_is_replaced_at_once() -> None:
    web, db = signed(), signed(NEW, "ec-384", service="db")
    renewals = planned([web, db])
    renewals.follow([web, db], bundle(NEW), (), 600.0, NOW_SECONDS)

    assert renewals.due(NOW_SECONDS, 10) == ["web"]


def test_a_bundle_accepts_leaves_that_lead_to_any_of_its_roots() -> None:
    carried = crossed(NEW, old=OLD, old_key="ec-256")

    assert is_accepted(signed(), bundle(OLD, NEW))
    assert not is_accepted(signed(), bundle(NEW))
    assert is_accepted(signed(NEW, "ec-384", chain=carried), bundle(OLD))
    assert not is_accepted(signed(NEW, "ec-384"), bundle(OLD))
