import json
from dataclasses import dataclass
from typing import Any

import pytest
from msgspec.structs import replace

from caserver.errors import Corrupt
from caserver.server.internode.membership import (
    FIRST_FRAMES,
    HELLO_BYTES_MAX,
    PROTOCOL,
    Hello,
    Membership,
    generation_number,
    names_digest,
)
from caserver.server.state.stored.level_numbers import HIGHEST_LEVEL

NAMES = ("n1", "n2", "n3")
CLUSTER, OTHER = "11111111-0000-4000-8000-000000000000", "22222222-0000-4000-8000-000000000000"


def fields(**changes: Any) -> bytes:
    given = json.loads(Membership(NAMES).hello("n2", to="n1").encode())
    return json.dumps({key: value for key, value in (given | changes).items() if value != "absent"}).encode()


class TestNamesDigest:
    def test_the_digest_ignores_order_and_duplicates(self) -> None:
        assert names_digest(["n2", "n1", "n2"]) == names_digest(("n1", "n2"))

    @pytest.mark.parametrize("others", [("n1",), ("n1", "n2", "n3"), ("n1n2",), ('n1","n2',), ("n1, n2",)])
    def test_other_names_give_another_digest(self, others: tuple[str, ...]) -> None:
        assert names_digest(others) != names_digest(("n1", "n2"))


class TestHello:
    def test_a_hello_survives_encoding(self) -> None:
        for cluster_id in (None, CLUSTER):
            hello = Membership(NAMES, "1:ab", cluster_id=cluster_id).hello("n1", to="n2")

            assert Hello.decode(hello.encode()) == hello
            assert len(hello.encode()) < HELLO_BYTES_MAX

    def test_fields_of_later_releases_are_ignored(self) -> None:
        assert Hello.decode(fields(colour="blue")) == Membership(NAMES).hello("n2", to="n1")

    @pytest.mark.parametrize(
        "payload",
        [
            b"",
            b"[]",
            b"null",
            b"\xff",
            b"[" * 100_000,
            fields(protocol="1"),
            fields(protocol=True),
            fields(protocol="absent"),
            fields(node="absent"),
            fields(node=""),
            fields(to=3),
            fields(names=None),
            fields(names="x" * 1000),
            fields(generation=0),
            fields(cluster_id=[]),
        ],
    )
    def test_anything_else_is_refused(self, payload: bytes) -> None:
        with pytest.raises(ValueError):
            Hello.decode(payload)


class TestCheck:
    def check(self, ours: Membership, theirs: Membership) -> str | None:
        return ours.check(theirs.hello("n2", to="n1"))

    def test_servers_of_one_cluster_accept_each_other(self) -> None:
        assert self.check(Membership(NAMES), Membership(tuple(reversed(NAMES)))) is None

    def test_an_unknown_cluster_id_is_accepted(self) -> None:
        known, unknown = Membership(NAMES, cluster_id=CLUSTER), Membership(NAMES)

        assert self.check(known, unknown) is None
        assert self.check(unknown, known) is None

    @pytest.mark.parametrize(
        ("theirs", "words"),
        [
            (Membership(("n1", "n2")), "start an empty server with -rejoin"),
            (Membership(NAMES, "1:ab"), "generation 1:ab, this server has generation 0"),
            (Membership(NAMES, cluster_id=OTHER), f"cluster {OTHER}, this server to cluster {CLUSTER}"),
        ],
    )
    def test_differences_are_refused_on_both_sides(self, theirs: Membership, words: str) -> None:
        ours = Membership(NAMES, cluster_id=CLUSTER)

        assert words in (self.check(ours, theirs) or "")
        assert self.check(theirs, ours) is not None

    def test_another_protocol_is_refused(self) -> None:
        hello = Hello.decode(fields(protocol=PROTOCOL + 1))

        assert "same release" in (Membership(NAMES).check(hello) or "")


class TestAdopt:
    def test_the_first_cluster_id_is_kept(self) -> None:
        membership = Membership(NAMES)
        membership.adopt(CLUSTER)
        membership.adopt(CLUSTER)

        assert membership.hello("n1", to="n2").cluster_id == CLUSTER
        with pytest.raises(Corrupt, match="two clusters share"):
            membership.adopt(OTHER)


class TestMeet:
    def test_a_learner_adopts_the_first_generation(self) -> None:
        learned: list[str] = []
        learner = Membership(NAMES, None, learned=lambda generation, _: learned.append(generation))
        for generation in (None, "2:ab", "3:cd"):
            learner.meet(Membership(NAMES, generation).hello("n2", to="n1"))

        assert (learner.generation, learned) == ("2:ab", ["2:ab"])
        assert learner.check(Membership(NAMES, "3:cd").hello("n2", to="n1")) is not None

    def test_a_learner_adopts_the_names_that_the_generation_began_with(self) -> None:
        member, learner = Membership(NAMES), Membership(("n1", "n9"), None)
        early = learner.hello("n9", to="n1")
        assert member.check(early) is None
        assert learner.check(member.hello("n1", to="n9")) is None

        learner.meet(member.hello("n1", to="n9"))

        assert learner.hello("n9", to="n1").names == member.digest
        assert learner.check(Membership(("n1", "n9")).hello("n1", to="n9")) is not None

    def test_a_learner_adopts_nothing_from_a_new_server_that_lacks_rejoin(self) -> None:
        learner, member = Membership(("n1", "n8", "n9"), None), Membership(NAMES, "2:ab")

        assert learner.check(Membership(("n8", "n9"), is_empty=lambda: True).hello("n8", to="n9")) is not None
        learner.meet(Membership(("n1", "n8", "n9"), is_empty=lambda: True).hello("n8", to="n9"))

        assert learner.check(member.hello("n1", to="n9")) is None
        assert member.check(learner.hello("n9", to="n1")) is None

    def test_other_names_are_refused_if_nobody_can_adopt_them(self) -> None:
        learner = Membership(("n1", "n9"), None)

        assert learner.check(Membership(NAMES, None).hello("n1", to="n9")) is not None
        assert (
            learner.check(Hello.decode(fields(generation="0", first_servers=[]))) is not None
        )  # the former release tells no names

    def test_a_server_keeps_its_generation(self) -> None:
        membership = Membership(NAMES)
        membership.meet(Membership(NAMES, None).hello("n2", to="n1"))

        assert membership.generation == "0"

    def test_a_generation_that_cannot_be_stored_is_not_adopted(self) -> None:
        def fail(generation: str, _: object) -> None:
            raise OSError(generation)

        learner = Membership(NAMES, None, learned=fail)
        with pytest.raises(OSError):
            learner.meet(Membership(NAMES, "2:ab").hello("n2", to="n1"))

        assert learner.generation is None


def test_a_peer_of_the_first_release_needs_a_migration() -> None:
    reason = Membership(NAMES).check(Hello.decode(fields(protocol=1, release="0.1.0", level="absent")))

    assert reason is not None
    assert reason.startswith("n2 runs caserver 0.1.0, this server runs")
    assert "`caserver migrate`" in reason


@dataclass
class KnownRemovals:
    """A server's own vote and the removal of n2, as its log shows them."""

    since: int | None
    n2_removed_at: int = 0
    heard: int = 0

    def removed_at(self, name):
        return self.n2_removed_at if name == "n2" else 0

    def hear_removal(self, index):
        self.heard = index


@pytest.mark.parametrize(("since", "is_refused"), [(9, True), (10, False), (11, False), (None, False)])
def test_a_removed_server_is_refused_and_told_but_its_successor_is_accepted(since, is_refused):
    ours, theirs = Membership(NAMES), Membership(NAMES)
    theirs.removals = KnownRemovals(since)
    assert ours.check(theirs.hello("n2", to="n1")) is None  # its log is not open yet
    ours.removals = KnownRemovals(1, n2_removed_at=10)

    theirs.meet(ours.hello("n1", to="n2"))

    assert ("was removed" in str(ours.check(theirs.hello("n2", to="n1"))), theirs.removals.heard) == (is_refused, 10)


def test_servers_at_the_highest_level_accept_each_other_but_no_former_release():
    ours = Membership(NAMES)
    ours.cluster_level, ours.frames = HIGHEST_LEVEL, FIRST_FRAMES + 1
    hello = ours.hello("n2", to="n1")

    assert (ours.check(hello), hello.protocol) == (None, PROTOCOL + HIGHEST_LEVEL - 1)
    assert "upgrade n2" in ours.check(replace(hello, level=HIGHEST_LEVEL - 1))


def test_the_release_of_a_lost_peer_is_forgotten_only_if_it_was_refused():
    ours = Membership(NAMES)
    ours.hear(Membership(NAMES).hello("n2", to="n1"))
    ours.hear(Hello.decode(fields(node="n3", protocol=1, release="absent")))
    assert ours.releases("n1")["n3"].version == "unknown"

    for name in ("n2", "n3", "n4"):
        ours.lose(name)

    assert ours.releases("n1") == {"n1": ours.release, "n2": ours.release}


def test_an_empty_server_takes_no_learner_with_other_names():
    empty = Membership(NAMES, is_empty=lambda: True)

    assert "list of servers" in empty.check(Membership(("n1", "n9"), None).hello("n9", to="n1"))


@pytest.mark.parametrize(("before", "after"), [("2:ab", "2:ab"), (None, "0")])
def test_a_cluster_id_changes_no_generation_but_ends_the_search_for_one(before, after):
    membership = Membership(NAMES, before)
    membership.adopt(CLUSTER)

    assert membership.generation == after


def test_a_generation_is_0_or_a_number_with_a_hash():
    assert [generation_number(each) for each in ("0", "1:ab", "12:a:b")] == [0, 1, 12]
    for text in ("", "1", "0:ab", "+1:ab", "\u0661:ab"):
        with pytest.raises(ValueError, match="is not a generation"):
            generation_number(text)


def test_a_learner_keeps_its_names_if_a_former_release_sends_none():
    former = {"protocol": 3, "node": "n2", "to": "n1", "names": names_digest(NAMES), "generation": "0"}
    hello, learner = Hello.decode(json.dumps(former).encode()), Membership(NAMES, None)
    assert (learner.check(hello), hello.frames, hello.removed_at) == (None, 6, 0)

    learner.meet(hello)

    assert (learner.generation, learner.digest) == ("0", hello.names)


@pytest.mark.parametrize("generation", ["1:abc", "1:abc-restored"])
def test_another_cluster_is_named_before_any_advice_that_deletes_data(generation: str) -> None:
    foreign = Membership(NAMES, cluster_id=OTHER).hello("n2", to="n1")

    first, _, later = Membership(NAMES, generation, cluster_id=CLUSTER).check(foreign).partition("; only if")

    assert first.endswith("correct the `peer` addresses, and give each cluster its own cluster_secret")
    assert ("move the files out of its data_dir" in later) == generation.endswith("-restored")
