"""Every kind of removal is remembered through any number of restores, whichever state knew of it."""

import pytest
from immutables import Map
from msgspec.structs import fields, replace

from caserver.server.state.machine.removals import may_create_initial, removals_of, with_initial, with_removals
from caserver.server.state.machine.restore_apply import restored_state
from caserver.server.state.stored.acl import with_hosts, with_tokens
from caserver.server.state.stored.commands import (
    DeleteHost,
    DistrustRoot,
    PruneRoots,
    RaiseLevel,
    SetHost,
    SetPendingKey,
)
from caserver.server.state.stored.login import Bar, Host, Principal
from caserver.server.state.stored.model import BarredRoot, GivenRoot, PendingKey, Removals
from caserver.server.state.stored.name_bar import NameBar
from tests.testkit.builders.acl_states import token
from tests.testkit.builders.states import DAY, NOW, ROOT_IDS, applied, initialized, rotated

EMPTY = applied(initialized(), RaiseLevel(NOW, 2), RaiseLevel(NOW, 3))
MEMORY = Removals(
    roots=(BarredRoot("root", "PEM of the root", (), distrusted=True, generated=True),),
    hosts=Map({"host": NOW}),
    hosts_since=NOW - DAY,
    used_join_tokens=Map({"join token": NOW}),
    initial_tokens=(b"hash",),
    intermediates=("PEM of a link",),
    discarded_keys=(b"key of a CSR",),
    host_keys=(b"key of a host",),
    tokens=("deleted token",),
    revoked_tokens=("revoked token",),
    leaf_keys=Map({1: 2}),
    destroyed_keys=("label",),
    old_roots=("old root",),
    bars=Map({Principal("issuer", "sub", "subject"): Bar("", NOW)}),
    name_bars=Map({"web-1": NameBar("Web-1", NOW, "host")}),
    given_roots=(GivenRoot("given", "PEM of that root", ("PEM below it",), spent=("PEM below it",), returns=1),),
)


def restored(state, *snapshots, now=NOW):
    for each in snapshots:
        state = restored_state(state, each, now)
    return state


@pytest.mark.parametrize("kind", [each.name for each in fields(Removals)])
def test_the_memory_of_the_cluster_and_that_of_a_snapshot_outlast_later_restores(kind):
    memory = Removals(**{kind: getattr(MEMORY, kind)})
    assert memory != Removals(), "MEMORY needs an example"
    knowing = with_removals(EMPTY, memory)

    for states in ((knowing, EMPTY, EMPTY), (EMPTY, knowing, EMPTY), (knowing, knowing, knowing)):
        assert removals_of(restored(*states)) == memory


@pytest.mark.parametrize("expires_at", [None, NOW + DAY], ids=["host", "join token"])
def test_a_deleted_host_stays_away(expires_at):
    host = Host("a", "", ("web",), b"key", NOW, expires_at)
    backup = applied(initialized(), RaiseLevel(NOW, 2), SetHost("create", NOW, host, b"", 0))
    deleted = applied(backup, DeleteHost("delete", NOW, "a"))

    assert restored(backup, backup, backup).acl.hosts
    assert not restored(deleted, backup, backup).acl.hosts


def test_the_key_of_a_discarded_csr_stays_away():
    backup = applied(EMPTY, SetPendingKey("create", NOW, PendingKey(b"sealed key", b"public key", "CSR")))
    discarded = applied(backup, SetPendingKey("discard", NOW, None))

    assert restored(EMPTY, backup, backup).pending_key
    assert not restored(discarded, backup, backup).pending_key


def with_only(*hosts, state=EMPTY):
    return replace(state, acl=with_hosts(state.acl, hosts))


JOIN_TOKEN = Host("a", "", ("web",), b"hash of the join token", NOW, NOW + DAY)
JOINED = replace(JOIN_TOKEN, credential=b"key", expires_at=None)
OTHER_CA = replace(EMPTY, cluster_id="99999999-2222-3333-4444-555555555555")


@pytest.mark.parametrize(
    ("state", "saved", "expected"),
    [
        (EMPTY, JOIN_TOKEN, JOIN_TOKEN),
        (with_only(JOINED), JOIN_TOKEN, JOINED),
        (with_only(JOIN_TOKEN), JOINED, JOINED),
        (with_only(replace(JOINED, id="b", proved_at=NOW)), JOINED, replace(JOINED, id="b", proved_at=NOW)),
        (with_only(replace(JOINED, services=("db",)), state=OTHER_CA), JOINED, JOINED),
        (with_removals(EMPTY, Removals(hosts_since=NOW)), JOINED, JOINED),
        (with_removals(OTHER_CA, Removals(hosts_since=NOW + 1)), JOINED, JOINED),
    ],
    ids=[
        "unused join token",
        "used join token",
        "joined only in the snapshot",
        "key joined again",
        "host of another CA",
        "not older than the memory",
        "memory of another CA",
    ],
)
def test_a_host_of_the_snapshot_returns_in_its_latest_form(state, saved, expected):
    assert list(restored(state, with_only(saved)).acl.hosts.values()) == [expected]


def test_a_present_host_that_the_snapshot_has_deleted_does_not_take_the_place_of_its_successor():
    successor = replace(JOINED, id="b")
    snapshot = with_removals(with_only(successor), Removals(hosts=Map({"a": NOW})))

    assert list(restored(with_only(JOINED), snapshot).acl.hosts.values()) == [successor]


def test_only_a_used_join_token_is_remembered_and_only_while_it_may_be_valid():
    waiting = with_only(JOIN_TOKEN)

    assert restored(waiting, EMPTY, waiting).acl.hosts
    assert not restored(with_only(JOINED), EMPTY, EMPTY, waiting, now=NOW + DAY).acl.hosts
    assert removals_of(restored(with_only(JOINED), EMPTY, now=NOW + DAY + 1)) == Removals()
    assert removals_of(restored(with_only(JOINED), with_only(JOINED))) == Removals()


def test_the_links_of_a_root_that_a_restore_removes_are_remembered():
    state = rotated(EMPTY, ROOT_IDS[1])
    state = replace(state, roots=tuple(replace(each, intermediates=("link",) * each.active) for each in state.roots))

    assert removals_of(restored(state, state)).intermediates == ()
    assert removals_of(restored(state, EMPTY, EMPTY)).intermediates == ("link",)


def test_a_distrusted_root_that_is_withdrawn_after_the_snapshot_stays_away():
    first, second = ROOT_IDS[:2]
    backup = applied(rotated(EMPTY, second), DistrustRoot("distrust", NOW, first))
    state = applied(backup, PruneRoots(NOW, backup.ca_epoch, (first,), "withdraw"))

    assert removals_of(restored(backup, backup)).roots == ()  # it is still listed
    assert [each.id for each in restored(state, backup, backup).roots] == [second]
    listed_again = restored(state, OTHER_CA, backup)
    for each in (listed_again, restored(OTHER_CA, listed_again)):
        assert [root.id for root in removals_of(each).roots] == [first]


@pytest.mark.parametrize("saved", [None, (), (b"old",)])
def test_an_initial_token_is_created_again_only_if_nobody_has_deleted_it(saved):
    living = token("a1")
    state = with_initial(EMPTY, b"deleted", living.secret_hash)
    state = replace(state, acl=with_tokens(state.acl, [living]))
    snapshot = with_removals(EMPTY, Removals(initial_tokens=saved))

    without = restored(state, snapshot, snapshot)
    kept = restored(state, replace(snapshot, acl=state.acl))

    secrets = b"deleted", living.secret_hash, b"old"
    assert [may_create_initial(without, each) for each in secrets] == [False, True, not saved]
    assert [may_create_initial(kept, each) for each in secrets] == [False, False, not saved]
