"""A client's memory of partners, removals and withdrawals."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from caserver.client.model.answer import fingerprint
from caserver.client.model.bundles import REMOVED_MAX, Bundles, learned
from caserver.pki.bundle_list import BundleList
from tests.testkit.doubles.partners import Domain

OLD, NEW = Domain("a.example"), Domain("a.example", "ec-521")


def answer(*partners, removed=None):
    return BundleList("1", "ours.example", (), partners, removed or {}, ())


@pytest.mark.parametrize(("added_at", "is_taken"), [(100, False), (200, False), (201, True)])
def test_a_removed_partner_returns_only_if_it_was_added_later(added_at, is_taken):
    held = learned(Bundles(), answer(removed={"a.example": 200}))

    after = learned(held, answer(OLD.offer("web", added_at=added_at), removed={"a.example": 50}))

    assert (bool(after.partners), after.removed) == (is_taken, {"a.example": 200})


@pytest.mark.parametrize(
    ("added_at", "is_from_backup", "kept"), [(99, True, NEW), (100, True, NEW), (101, True, OLD), (100, False, OLD)]
)
def test_a_copy_from_a_backup_does_not_replace_the_roots_of_the_host(added_at, is_from_backup, kept):
    held = learned(Bundles(), answer(NEW.offer("web")))

    after = learned(held, answer(OLD.offer("db", added_at=added_at, is_from_backup=is_from_backup)))

    assert (after.partners["a.example"].roots, after.partners["a.example"].services) == ((kept.root,), ("db",))


@pytest.mark.parametrize("name", ["ours.example", "OURS.example", "../roots", "", "a" * 252])
def test_a_partner_with_our_name_or_an_unusable_one_is_ignored(name):
    assert learned(Bundles(), answer(replace(OLD.offer("web"), trust_domain=name))) == Bundles()


def test_the_oldest_removals_are_forgotten():
    held = learned(Bundles(), answer(removed={f"d{at}": at for at in range(REMOVED_MAX + 2)}))

    assert sorted(held.removed.values()) == [*range(2, REMOVED_MAX + 2)]


@pytest.mark.parametrize(("is_from_backup", "roots"), [(True, {OLD.root, NEW.root}), (False, {NEW.root})])
def test_a_partner_that_was_added_again_outlasts_a_backup_but_gets_no_root_from_the_former_source(
    is_from_backup, roots
):
    again = replace(NEW.offer("web", added_at=300), roots=(OLD.root, NEW.root))
    held = learned(Bundles(), answer(again, removed={"a.example": 200}))
    former = replace(NEW.offer("web", is_from_backup=is_from_backup), roots=(NEW.root, b"other"))

    assert set(learned(held, answer(former)).partners["a.example"].roots) == roots


def test_a_root_that_the_partner_has_withdrawn_returns_only_with_a_higher_count():
    name, both = fingerprint(OLD.root)[:16], replace(NEW.offer("web"), roots=(OLD.root, NEW.root))
    held = learned(Bundles(), answer(replace(NEW.offer("web"), withdrawals={name: 1})))

    held = learned(held, answer(replace(both, withdrawals={})))
    assert held.partners["a.example"].roots == (NEW.root,)

    held = learned(held, answer(replace(both, withdrawals={name: 2})))
    assert set(held.partners["a.example"].roots) == {OLD.root, NEW.root}


@pytest.mark.parametrize(("now", "is_taken"), [(500, True), (5000, False)])
def test_a_removal_with_a_future_time_gives_way_to_its_repetition(now, is_taken):
    held = learned(Bundles(), answer(removed={"a.example": 5000}))
    assert not learned(held, answer(OLD.offer("web")), now).partners

    after = learned(held, answer(OLD.offer("web", added_at=401), removed={"a.example": 400}), now)

    assert bool(after.partners) == is_taken


def test_the_withdrawals_of_a_partner_end_with_a_source_that_counts_none():
    held = learned(Bundles(), answer(replace(NEW.offer("web"), withdrawals={fingerprint(OLD.root)[:16]: 1})))

    assert learned(held, answer(OLD.offer("web", added_at=101))).partners["a.example"].roots == (OLD.root,)
