"""The memory of removals: its limits, and how long a distrusted root stays listed."""

import pytest
from immutables import Map
from msgspec.structs import replace

from caserver.server.state.machine.apply import apply
from caserver.server.state.machine.codec import decode_state, encode_state
from caserver.server.state.machine.removals import (
    HOSTS_MAX,
    INITIAL_TOKENS_MAX,
    INTERMEDIATES_MAX,
    KEYS_MAX,
    ROOTS_MAX,
    bar_host,
    bar_roots,
    barred_roots,
    may_create_initial,
    named_roots,
    with_removals,
    withdrawn_ids,
)
from caserver.server.state.machine.restore_apply import restored_state
from caserver.server.state.stored.acl import INITIAL_DESCRIPTION, with_hosts
from caserver.server.state.stored.commands import (
    DeleteHost,
    DeleteToken,
    DistrustRoot,
    DropLinks,
    PruneRoots,
    RaiseLevel,
    SetHost,
    SetToken,
)
from caserver.server.state.stored.login import HOST_METHOD, Host
from caserver.server.state.stored.model import CAState, Removals
from caserver.server.state.stored.results import Refused
from caserver.server.state.views.lifecycle import Prune, due, next_due
from tests.testkit.builders.acl_states import INITIALIZE, token
from tests.testkit.builders.removal_states import A, B, C, at_level_2, at_level_3
from tests.testkit.builders.states import DAY, NOW, applied, initialized, new_root, rotated


def test_a_forgotten_root_does_not_return_and_an_operators_key_is_not_forgotten():
    snapshot = at_level_2()
    state = rotated(snapshot, B)
    state = applied(state, PruneRoots(NOW, state.ca_epoch, (A,), "withdraw"))
    state = bar_roots(state, [replace(new_root("own"), own=True, backend=())])
    state = bar_roots(state, [replace(new_root(f"root {number}"), backend=()) for number in range(ROOTS_MAX)])

    barred = barred_roots(state)
    assert (len(barred), "own" in barred, A in barred) == (ROOTS_MAX, True, False)
    assert [root.id for root in restored_state(state, snapshot, NOW).roots] == [B]


def test_a_host_whose_deletion_is_forgotten_does_not_return():
    deleted, living = (Host(name, "", ("web",), name.encode(), NOW - DAY, None) for name in ("deleted", "living"))
    empty = at_level_2()
    snapshot, state = (replace(empty, acl=with_hosts(empty.acl, hosts)) for hosts in ([deleted, living], [living]))
    state = with_removals(state, Removals(hosts=Map({str(number): NOW for number in range(HOSTS_MAX)})))

    state = bar_host(state, deleted)

    assert (len(state.removals.hosts), "deleted" in state.removals.hosts) == (HOSTS_MAX, False)
    assert list(restored_state(state, snapshot, NOW).acl.hosts.values()) == [living]


def test_a_distrusted_root_stays_listed_as_long_as_its_cross_signer_and_is_remembered_afterwards():
    state = applied(rotated(rotated(at_level_2(leaf_ttl=30 * DAY), B), C), DistrustRoot("distrust", NOW, B))
    state = replace(state, cleanups=())

    assert due(state, NOW + 10 * DAY) is None
    assert next_due(state, NOW + 10 * DAY) > 0
    assert due(state, NOW + 61 * DAY) == Prune((A, B))
    assert set(barred_roots(applied(state, PruneRoots(NOW + 61 * DAY, state.ca_epoch, (A, B))))) == {B}


@pytest.mark.parametrize("deleted_at_level", [1, 2])
def test_a_leader_without_the_setting_does_not_make_a_deleted_initial_token_new(deleted_at_level):
    initial = replace(token("a1"), description=INITIAL_DESCRIPTION)
    state = applied(initialized(), replace(INITIALIZE, initial=initial), SetToken("other", NOW, token("a2"), 0))
    steps = [RaiseLevel(NOW, 2)]
    steps.insert(deleted_at_level - 1, DeleteToken("delete", NOW, "a1"))

    for command in (*steps, INITIALIZE, replace(INITIALIZE, initial=initial)):
        state, _ = apply(state, command)

    assert "a1" not in state.acl.tokens
    assert "a3" in applied(state, replace(INITIALIZE, initial=token("a3"))).acl.tokens


def test_a_new_cluster_keeps_the_used_join_tokens_of_its_snapshot():
    snapshot = with_removals(at_level_2(), Removals(used_join_tokens=Map({"used": NOW})))

    assert "used" in restored_state(CAState(raised_to=2), snapshot, NOW).removals.used_join_tokens


def joining(name, key=b"key", services=("web",)):
    return SetHost(f"join {name}", NOW, Host(name, "", services, key, NOW, None), b"", 0)


def test_the_key_of_a_deleted_host_stays_away_through_restores():
    empty = at_level_3()
    deleted = applied(empty, joining("a"), DeleteHost("delete", NOW, "a"))
    deleted, with_other_id = decode_state(b"".join(encode_state(deleted))), applied(empty, joining("b"))

    for state, *snapshots in ((deleted, empty, with_other_id), (with_other_id, deleted, with_other_id)):
        restored = restored_state(restored_state(state, snapshots[0], NOW), snapshots[1], NOW)
        assert not restored.acl.hosts
        assert isinstance(apply(restored, joining("c"))[1], Refused)


def test_only_the_latest_keys_of_deleted_hosts_are_remembered():
    keys = tuple(b"%d" % number for number in range(HOSTS_MAX))
    full = with_removals(at_level_3(), Removals(host_keys=keys))
    state = applied(full, joining("a"), DeleteHost("delete", NOW, "a"))

    assert state.removals.host_keys == restored_state(state, full, NOW).removals.host_keys == (*keys[1:], b"key")


def test_the_second_of_two_simultaneous_joins_with_one_key_changes_no_services():
    assert isinstance(apply(applied(at_level_3(), joining("a")), joining("b", services=("db",)))[1], Refused)


@pytest.mark.parametrize(
    ("kind", "limit"),
    [("initial_tokens", INITIAL_TOKENS_MAX), ("intermediates", INTERMEDIATES_MAX), ("discarded_keys", KEYS_MAX)],
)
def test_a_full_memory_forgets_its_oldest_entry(kind, limit):
    entries = tuple(range(limit + 1))

    assert getattr(with_removals(at_level_2(), Removals(**{kind: entries})).removals, kind) == entries[1:]


@pytest.mark.parametrize(
    "important", [{"own": True}, {"backend": (("path", "pki"),)}, {"distrusted_at": NOW}], ids="".join
)
def test_a_full_memory_first_forgets_roots_that_cannot_return_and_were_not_stolen(important):
    harmless = [replace(new_root(f"root {number}"), backend=()) for number in range(ROOTS_MAX)]
    state = bar_roots(at_level_2(), [replace(harmless[0], id="important", below=("intermediate",), **important)])

    barred = barred_roots(bar_roots(state, harmless))

    assert barred.keys() == {"important", *(each.id for each in harmless[1:])}
    assert barred["important"].below == ("intermediate",)


KINDS = {"generated": {}, "given": {"own": True}, "vault": {"backend": (("path", "pki"),)}}
STOLEN = {"distrusted_at": NOW}


def many(name, count=ROOTS_MAX + 1, **members):
    root = replace(new_root(A), **{"backend": (), **members})
    return [replace(root, id=f"{name} {number}") for number in range(count)]


@pytest.mark.parametrize("kind", KINDS.values(), ids=KINDS)
def test_from_level_3_on_compromised_and_external_roots_outlast_any_withdrawals(kind):
    kept = [*many("stolen", **STOLEN), *many("company", 1, own=True, below=("intermediate",))]
    early = bar_roots(at_level_3(), kept)
    late = bar_roots(bar_roots(early, many("first", **kind)), many("second", **kind))

    for state in (late, restored_state(late, early, NOW), restored_state(early, late, NOW)):
        assert barred_roots(state).keys() == {each.id for each in (*kept, *many("second")[1:])}
        assert withdrawn_ids(state) == {each.id for each in (*kept, *many("first"), *many("second"))}
        named = [each.id for each in named_roots(state)]
        assert (len(named), f"stolen {ROOTS_MAX}" in named, f"second {ROOTS_MAX}" in named) == (ROOTS_MAX, True, True)
        assert len(state.removals.given_roots) == 1


@pytest.mark.parametrize("kind", [KINDS["vault"], STOLEN], ids=["vault", "stolen"])
def test_a_full_memory_still_keeps_the_latest_withdrawal_through_a_restore(kind):
    snapshot = bar_roots(at_level_3(), many("earlier", **kind))
    snapshot = replace(snapshot, roots=(replace(snapshot.active_root, backend=()),))
    state = rotated(snapshot, B)
    state = applied(state, PruneRoots(NOW, state.ca_epoch, (A,), "withdraw"))

    assert A in [each.id for each in named_roots(state)]
    assert [root.id for root in restored_state(state, snapshot, NOW).roots] == [B]


def test_shortened_chains_displace_no_link_that_a_restore_has_lost():
    state = with_removals(rotated(at_level_3(), B), Removals(intermediates=("lost",)))
    links = tuple(f"link {number}" for number in range(INTERMEDIATES_MAX))
    state = replace(state, roots=tuple(replace(root, intermediates=links) for root in state.roots))

    state = applied(state, DropLinks("shorten", NOW, state.roots_index, tuple((A, pem) for pem in links)))
    state = applied(state, PruneRoots(NOW, state.ca_epoch, (A,), "withdraw"))

    assert (state.removals.intermediates, barred_roots(state)[A].intermediates) == (("lost",), links)


def test_a_key_is_remembered_only_from_level_3_on_and_a_join_token_is_no_key():
    join_token = SetHost("create", NOW, Host("a", "", ("web",), b"hash", NOW, NOW + DAY), b"", 0)

    for state, command in ((at_level_2(), joining("a")), (at_level_3(), join_token)):
        assert applied(state, command, DeleteHost("delete", NOW, "a")).removals == Removals(hosts=Map({"a": NOW}))


def with_token(command, name):
    return replace(command, token=replace(token(name), auth_method=HOST_METHOD, subject=command.host.id))


def test_a_key_that_joins_again_ends_its_former_host_but_a_login_does_not():
    joined = applied(at_level_3(), with_token(joining("a"), "first"))
    host = joined.acl.host("a")
    logged_in = applied(joined, with_token(SetHost("log in", NOW, host, b"key", host.modify_index), "second"))
    assert ({"first", "second"} <= {*logged_in.acl.tokens}, logged_in.removals) == (True, joined.removals)

    again = applied(logged_in, with_token(joining("b"), "third"))

    assert {"first", "second", "third"} & {*again.acl.tokens} == {"third"}
    assert again.removals == Removals(hosts=Map({"a": NOW}))


def test_a_restore_brings_back_only_the_tokens_of_hosts_that_return():
    backup = applied(at_level_3(), *(with_token(joining(each, each.encode()), each) for each in "ab"))

    restored = restored_state(applied(backup, DeleteHost("delete", NOW, "a")), backup, NOW)

    assert {"a", "b"} & {*restored.acl.tokens} == {"b"}


def test_a_restore_drops_the_tokens_of_a_host_whose_key_has_joined_again():
    backup = applied(at_level_3(), with_token(joining("a"), "of a"))

    restored = restored_state(applied(backup, joining("b")), backup, NOW)

    assert ([each.id for each in restored.acl.hosts.values()], "of a" in restored.acl.tokens) == (["b"], False)


@pytest.mark.parametrize("change", [{"proved_at": NOW}, {"description": "other"}], ids="".join)
def test_a_restore_keeps_the_tokens_of_a_host_whose_entry_has_changed(change):
    backup = applied(at_level_3(), with_token(joining("a"), "of a"))
    host = backup.acl.host("a")
    state = applied(backup, SetHost("change", NOW, replace(host, **change), b"key", host.modify_index))

    restored = restored_state(state, backup, NOW)

    assert (restored.acl.host("a"), "of a" in restored.acl.tokens) == (state.acl.host("a"), True)


def test_a_join_cannot_replace_a_token():
    state = applied(at_level_3(), SetToken("create", NOW, token("a1"), 0))

    assert isinstance(apply(state, with_token(joining("a"), "a1"))[1], Refused)


def test_the_secret_of_every_deleted_initial_token_stays_known():
    state = at_level_2()
    for name, description in (("a1", INITIAL_DESCRIPTION), ("a2", INITIAL_DESCRIPTION), ("a3", "other")):
        made = token(name, description=description)
        state = applied(state, SetToken(f"create {name}", NOW, made, 0), DeleteToken(f"delete {name}", NOW, name))

    assert [may_create_initial(state, token(each).secret_hash) for each in ("a1", "a2", "a3")] == [False, False, True]


def test_a_cluster_without_the_memory_takes_another_secret_for_its_initial_token():
    state = applied(initialized(), SetToken("create", NOW, token("a1", description=INITIAL_DESCRIPTION), 0))

    assert [may_create_initial(state, token(each).secret_hash) for each in ("a1", "a2")] == [False, True]


@pytest.mark.parametrize(("name", "key"), [("", b"key"), ("a", b"")])
def test_a_host_needs_an_id_and_a_credential(name, key):
    assert isinstance(apply(at_level_3(), joining(name, key))[1], Refused)
