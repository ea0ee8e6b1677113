"""Rules for the roots that a client takes. Letters stand for roots; the last one of a bundle is active."""

from __future__ import annotations

from datetime import timedelta

import pytest
from msgspec.structs import replace

from caserver.client.client import ClientError
from caserver.client.model.answer import DEV, Root, RootsAnswer
from caserver.client.model.clocks import Now
from caserver.client.model.roots import LATE_STEP, REMOVED_MAX, STEP, Barred, KnownCA, Listed, Removed, ca_of, followed
from caserver.client.model.stored import from_trust, to_trust
from caserver.client.trust import fingerprint
from tests.testkit.builders.mesh import NOW, TRUST_DOMAIN, root

PEMS = {name: root("ec-256", name=name, start=NOW + timedelta(days=day)) for day, name in enumerate("ABCD")}
LATE = 2.0**40  # a time after the creation of all roots
FIRST = 3  # index of the first root of a CA


def shown(names: str, index: int = FIRST, *, domain: str = "ours", origin: str = "", withdrawn=None) -> RootsAnswer:
    roots = tuple(Root(each, PEMS[each], None, "", each == names[-1], FIRST, index) for each in names)
    if withdrawn is not None:
        withdrawn = tuple(fingerprint(each.der)[:8] for each in shown(withdrawn).roots)
    return RootsAnswer(domain, roots, index, origin, withdrawn, time=LATE)


def restored(names, *, new="", withdrawn=""):
    """Return the roots of a new cluster: those of its backup, then those that it has made."""
    made = (replace(each, create_index=7) for each in shown(new).roots)
    found = shown(names + new, 5, withdrawn=withdrawn)
    return replace(found, restored=5, roots=(*found.roots[: len(names)], *made))


def returned(answer, count=1):
    """Return the answer of a cluster in which root A has returned from a withdrawal."""
    return replace(answer, returns={shown("B", withdrawn="A").withdrawn[0]: count})


def taken(ca, answer, wanted=""):
    return followed(ca_of(answer, ca, wanted), answer, Now(0.0, LATE), is_late=False)


def after(*answers: RootsAnswer, restarts=False) -> str:
    """Return the roots that a client takes from these answers."""
    ca = None
    for each in answers:
        if restarts and ca:
            ca = from_trust(to_trust(ca, LATE), ca.bundle, Now(0.0, LATE))
        ca = taken(ca, each)
    assert ca is not None
    return "".join(each.id for each in shown("ABCD").roots if each.der in ca.listed.roots)


RETURN = [shown("A", withdrawn=""), shown("B", 9, withdrawn="A"), returned(shown("BA", 20, withdrawn=""))]
AGAIN = returned(shown("C", 30, withdrawn="BA"))
TAKEN = {
    "return of a withdrawn root": (RETURN, "AB"),
    "late server after a return": ([*RETURN, RETURN[1], RETURN[2]], "AB"),
    "missed return and restore": ([*RETURN[:2], returned(restored("BA"))], "AB"),
    "second return": ([*RETURN, AGAIN, returned(shown("CA", 40, withdrawn="B"), 2)], "AC"),
    "rotation": ([shown("A"), shown("AB", 9)], "AB"),
    "missed withdrawal": ([shown("A", origin="1"), shown("B", 9, origin="1")], "B"),
    "missed withdrawal without an origin": ([shown("A"), shown("B", 9)], "B"),
    "restore with a lower index": ([shown("AB", 90), shown("A", 5)], "A"),
    "missed restore and withdrawal": ([shown("B", 90), shown("C", 9)], "C"),
    "older bundle with a withdrawn root": ([shown("AB", 8), shown("B", 9), shown("AB", 8)], "B"),
    "older bundle in between": ([shown("ABC", 9), shown("A"), shown("ABC", 9)], "ABC"),
    "root that is distrusted again": ([shown("A"), shown("B", 9), shown("AC", 20)], "C"),
    "return to a retired root": ([shown("A"), shown("B", 9), shown("BA", 20)], "AB"),
    "old backup with a retired root": ([shown("A"), shown("B", 9, withdrawn=""), shown("A", 5, withdrawn="")], "A"),
    "backup from before a withdrawal, after distrust": (
        [shown("C", 9, withdrawn="B"), restored("A", new="D"), restored("A", new="D")],
        "D",
    ),
    "backup from between distrust and withdrawal": ([shown("C", 9, withdrawn="B"), restored("BC")], "C"),
    "backup from after a withdrawal": ([shown("C", 9, withdrawn="A"), restored("B", withdrawn="A")], "B"),
    "backup with a root that is newer than the withdrawal": (
        [replace(shown("C", 9, withdrawn="B"), time=1.0), restored("D", withdrawn="A")],
        "D",
    ),
    "new cluster with the same root": ([shown("A", domain=TRUST_DOMAIN, origin=each) for each in "12"], "A"),
    "backup on a dev server, and back": ([shown("A", origin=each) for each in ("1", DEV, "1")], "A"),
    "restarted dev server": ([shown("A", origin=DEV), shown("B", domain="new", origin=DEV)], "B"),
}
REFUSED = {
    "backup from before a second withdrawal": ([*RETURN, AGAIN, returned(restored("A"))], "has removed"),
    "the same after a missed return": ([*RETURN[:2], AGAIN, returned(restored("A"))], "has removed"),
    "other trust domain": ([shown("A"), shown("A", domain="new")], 'trust_domain = "new"'),
    "same chosen name and root": ([shown("A", origin="1"), shown("A", origin="2")], "another CA"),
    "same ID": ([shown("A", origin="1"), shown("BC", 90, origin="2")], "another CA"),
    "same ID without an origin": ([shown("A"), shown("B")], "another CA"),
    "same ID and the configured root, which is withdrawn": (
        [shown("A", origin="1"), shown("B", 9, origin="1", withdrawn="A"), shown("AC", 6, origin="2", withdrawn="")],
        "another CA",
    ),
    "stray dev server": ([shown("A"), shown("B", domain="new", origin=DEV)], "instead of ours"),
    "dev server after a backup": (
        [shown("A"), shown("A", 5, origin=DEV), shown("B", domain="new", origin=DEV)],
        "ours",
    ),
    "withdrawn root at a later index": ([shown("A"), shown("B", 9, withdrawn="A"), shown("A", 99)], "has removed"),
    "withdrawn root that it never saw": ([shown("B", 9, withdrawn="A"), shown("A", 5, withdrawn="")], "has removed"),
    "retired root that may have cross-signed a withdrawn one": (
        [shown("C", 9, withdrawn="B"), restored("A")],
        "root A, which the CA has removed",
    ),
    "the same after a withdrawal under a clock that was behind": (
        [replace(shown("C", 9, withdrawn="B"), time=1.0), restored("A")],
        "root A, which the CA has removed",
    ),
    "lost root whose cross-signer was withdrawn": (
        [shown("AB", 4, withdrawn=""), restored("A"), shown("C", 9, withdrawn="A"), restored("AB")],
        "root B, which the CA has removed",
    ),
    "older backup in a second new cluster": (
        [shown("C", 9, withdrawn="B"), restored("BC"), replace(restored("A"), restored=4)],
        "root A, which the CA has removed",
    ),
    "withdrawn root that signs": ([shown("A"), shown("B", 9), shown("A", 5)], "root A, which the CA has removed"),
}


@pytest.mark.parametrize(("answers", "roots"), TAKEN.values(), ids=TAKEN.keys())
def test_a_client_follows_its_ca(answers: list[RootsAnswer], roots: str) -> None:
    assert after(*answers) == after(*answers, restarts=True) == roots


@pytest.mark.parametrize(("answers", "reason"), REFUSED.values(), ids=REFUSED.keys())
def test_a_client_refuses_other_roots(answers: list[RootsAnswer], reason: str) -> None:
    after(*answers[:-1])
    for restarts in (False, True):
        with pytest.raises(ClientError, match=reason):
            after(*answers, restarts=restarts)


def test_a_named_trust_domain_admits_one_ca() -> None:
    moved = taken(taken(None, shown("A")), shown("B", domain="new"), "new")
    for trust, answer in ((None, shown("A")), (moved, shown("A")), (moved, shown("C", domain="new"))):
        with pytest.raises(ClientError):
            taken(trust, answer, "new")


@pytest.mark.parametrize(
    ("wanted", "remedy"), [("ours", "restore a backup there"), ("mistyped", "correct that setting on this host")]
)
def test_a_named_trust_domain_that_has_worked_is_not_blamed(wanted, remedy) -> None:
    with pytest.raises(ClientError, match=f'trust_domain is "{wanted}"; {remedy}'):
        taken(taken(None, shown("A")), shown("B", domain="new"), wanted)


def test_the_oldest_removed_root_is_forgotten() -> None:
    removed = {f"root {each}": Removed(1) for each in range(REMOVED_MAX)}
    full = KnownCA("ours", records={**removed, "last": Listed()})

    assert taken(full, shown("A", 9)).having(Removed).keys() == removed.keys() - {"root 0"} | {"last"}


def test_the_oldest_barred_root_is_forgotten():
    barred = {f"root {each}": Barred(1.0) for each in range(REMOVED_MAX)}
    answer = shown("B", 9, withdrawn="A")

    assert [*taken(KnownCA("ours", records=barred), answer).having(Barred)] == [*barred, *answer.withdrawn][1:]


def test_a_barred_root_that_the_servers_still_name_outlasts_newer_ones():
    names = ["stolen", *(f"root {each:03}" for each in range(REMOVED_MAX))]
    full = KnownCA("ours", records={name: Barred(1.0) for name in names[:-1]})
    answer = replace(shown("B", 9), withdrawn=(names[0], *names[2:]))

    assert (*taken(full, answer).having(Barred),) == answer.withdrawn


def test_a_backup_from_before_a_return_keeps_the_root_until_the_leaves_have_moved():
    ca = None
    for each in (*RETURN, restored("B", withdrawn="A")):
        ca = taken(ca, each)

    assert (len(ca.bundle.roots), len(ca.listed.roots)) == (2, 1)


def test_deadlines_that_were_stored_under_a_clock_ahead_end_in_time():
    ca = taken(taken(None, replace(shown("B", 9, withdrawn=""), restored=0)), restored("A"))
    lost = from_trust(to_trust(ca, LATE + 10**7), ca.bundle, Now(0.0, LATE)).lost

    assert (lost.move_at, lost.drop_at) == (STEP, 2 * STEP)


def test_the_same_roots_keep_their_first_index_so_that_a_late_server_is_no_restore():
    first = taken(None, shown("A", 5, withdrawn=""))

    assert taken(first, shown("A", 9, withdrawn="")).index == 5
    assert taken(first, shown("AB", 9, withdrawn="")).index == 9


@pytest.mark.parametrize(("backup", "is_late", "wait"), [("A", False, 0), ("AC", False, STEP), ("AC", True, LATE_STEP)])
def test_leaves_of_a_lost_root_wait_only_if_clients_must_learn_a_restored_root(backup, is_late, wait):
    before = taken(None, shown("AB", 9, withdrawn=""))

    assert followed(before, restored(backup), Now(0.0, LATE), is_late=is_late).lost.move_at == wait
