"""A change of one grant does not read the others, and the index that allows this agrees with the tables."""

from random import Random

import pytest
from immutables import Map
from msgspec.structs import replace

from caserver.server.authority.grants.claims import Omissions, service_claims, sharing_warnings
from caserver.server.operations.grants import Names
from caserver.server.state.machine.apply import apply
from caserver.server.state.machine.claims import NO_GRANT, all_claims, changed_services
from caserver.server.state.machine.grants_apply import other_owners
from caserver.server.state.machine.indexes import NameIndex
from caserver.server.state.machine.ledger import expired, record
from caserver.server.state.stored.commands import RaiseLevel, SetServiceGrant
from caserver.server.state.stored.login import Claim
from caserver.server.state.stored.model import HOUR, FreedName, Grants, LeafBatch, Ledger, ServiceGrant
from caserver.server.state.stored.results import Applied
from caserver.server.state.views.denial import LastExpiries, remaining
from caserver.server.state.views.leaf_contents import grant_for, omitted_claims
from tests.testkit.builders.states import NOW, applied, initialized
from tests.testkit.judges.faults import texts
from tests.testkit.seeds import seeded

STATE = replace(applied(initialized(), RaiseLevel(NOW, 3)), roots=())  # its root is no real certificate


class Watched(str):
    """A name that counts how often it is compared or looked up."""

    __slots__ = ()
    reads = 0

    def __hash__(self):
        Watched.reads += 1
        return super().__hash__()

    def __eq__(self, other):
        Watched.reads += 1
        return super().__eq__(other)

    def partition(self, separator):
        Watched.reads += 1
        return super().partition(separator)


def changed(state, service, *claims):
    former = state.grants.services.get(service, NO_GRANT) if state.grants else NO_GRANT
    return apply(state, SetServiceGrant(f"r{state.index}", NOW, service, former, ServiceGrant(claims)))


def test_set_replace_and_delete_read_no_name_of_another_service():
    services = {f"s{n}": ServiceGrant((Claim(f"s{n}", Watched(f"s{n}.example.org")),)) for n in range(500)}
    freed = {(Watched(f"old{n}.example.org"), f"s{n}"): FreedName(1, NOW + 60) for n in range(500)}
    state, omissions = replace(STATE, grants=Grants(Map(services), freed=Map(freed))), Omissions()
    reads = []
    for names in (["first.example.org"], ["a.example.org"], ["b.example.org"], [], ["a.example.org"]):
        before, Watched.reads = state, 0
        claims = service_claims(
            state, "web", state.grants.services.get("web", NO_GRANT).claims, Names(tuple(names)), NOW
        )
        assert sharing_warnings(state, [replace(each, shared=True) for each in claims], "", NOW) == []
        state, _ = changed(state, "web", *claims)
        assert (omissions.faults(state), changed_services(before.grants, state.grants)) == ([], {"web"})
        assert list(grant_for(state, "web", datacenter="dc1").dns_names) == names
        reads.append(Watched.reads)

    assert reads[0] >= 1000, "the tables are read once"
    assert max(reads[1:]) < 250, "a table that splits a node reads up to 16 neighbours; a search reads 500"


def test_owners_and_omissions_agree_with_a_search_of_all_grants():
    random, omissions = Random(seeded(1)), Omissions()
    stored = STATE.configuration.stored
    stored = replace(stored, effective=replace(stored.effective, leaf_domains=("mesh.internal",)))
    state, names = (
        replace(STATE, configuration=replace(STATE.configuration, stored=stored)),
        ["a.org", "b.org", "a.mesh.internal"],
    )
    for _ in range(300):
        service, shared = random.choice("abcd"), random.random() < 0.7
        claims = [Claim(service, each, shared) for each in random.sample(names, random.randrange(3))]
        rivals = [
            each
            for each in all_claims(state)
            if each[0].service != service and each[0].name in {c.name for c in claims}
        ]
        assert sorted(other_owners(state, claims, "")) == sorted(rivals)
        state, result = changed(state, service, *claims)
        assert isinstance(result, Applied) or (rivals and not shared)
        if random.random() < 0.3:
            count = len(omitted_claims(state))
            assert [f"keep {count} of" in reason for reason in texts(omissions.faults(state)).values()] == [
                True
            ] * bool(count)


@pytest.mark.parametrize("steps", [0, 3, 200])
def test_changed_keys_are_known_for_recent_steps(steps):
    index = NameIndex(lambda _, value: [value])
    first = table = Map({"kept": "a"})
    for key in range(steps):
        table = index.follow(table, table.set(key, "a"), [key])

    assert index.changed_keys(first, table) == (None if steps == 200 else set(range(steps)))
    assert {*index.find(table, "a")} == {"kept", *range(steps)}
    assert [*index.find(first, "a")] == ["kept"]


def with_leaves(state, not_after, *services):
    batch = LeafBatch("root", NOW, not_after, services, (None,) * len(services))
    return replace(state, ledger=record(state.ledger, batch)[0])


def test_a_grant_reads_only_the_leaves_since_the_former_grant():
    state, expiries = with_leaves(STATE, NOW + 60, *(Watched(f"s{n}") for n in range(500))), LastExpiries()
    assert expiries.of(state, "web", NOW) is None
    Watched.reads = 0

    assert (expiries.of(with_leaves(state, NOW + 61, "web"), "web", NOW), Watched.reads) == (NOW + 61, 0)


def test_the_last_expiry_agrees_with_a_search_of_the_ledger():
    random, expiries, state, now = Random(seeded(1)), LastExpiries(), STATE, NOW
    for _ in range(300):
        now += random.randrange(HOUR // 4)
        state = with_leaves(state, now + random.randrange(3 * HOUR), *random.choices("abcdefgh", k=2))
        state = replace(state, ledger=expired(state.ledger, now))
        if random.random() < 0.1:  # a restore or a withdrawal
            member = random.choice(("restored_index", "roots_index"))
            state = replace(state, ledger=Ledger(), **{member: getattr(state, member) + 1})
        for service in random.sample("abcdefgh", random.randrange(2)):
            assert expiries.of(state, service, now) == remaining(state.ledger, service, now).last_expires_at
