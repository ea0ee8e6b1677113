"""Commands of a restore: pieces, commit, abort."""

from __future__ import annotations

import pytest
from msgspec import UNSET
from msgspec.structs import replace

from caserver.server.state.machine.apply import apply
from caserver.server.state.machine.codec import decode_state, encode_command, encode_state
from caserver.server.state.machine.restore_apply import restored_state
from caserver.server.state.machine.sealing import erases, keys_in_command, keys_in_state
from caserver.server.state.stored.acl import ACLMode
from caserver.server.state.stored.commands import Command, DistrustRoot, RestoreAbort, RestoreChunk, RestoreCommit
from caserver.server.state.stored.model import HOUR, RESTORE_IDLE, CAState, Index, PendingKey, RootID
from caserver.server.state.stored.results import Reason, Refused
from caserver.server.state.stored.sealed import Sealed
from caserver.server.state.views.lifecycle import GiveUpRestore, due, next_due
from tests.testkit.builders.states import (
    CLUSTER_ID,
    NOW,
    ROOT_IDS,
    applied,
    archived,
    bootstrapped,
    check_invariants,
    initialized,
    issue,
    pieces_of,
    restores,
    rotated,
)


def refused(state: CAState, command: Command) -> Refused:
    after, result = apply(state, command)

    assert after is state
    assert isinstance(result, Refused)
    return result


def present() -> CAState:
    """Return a state that is newer than the archived one, with a leaf that lives longer."""
    state = rotated(initialized(), ROOT_IDS[2])
    state = rotated(state, ROOT_IDS[1], sealed_key=b"another")
    return applied(state, issue(state, "web", not_after=NOW + 100 * HOUR))


def test_a_restore_replaces_the_state():
    before, past = present(), archived()
    after = applied(before, *restores(past))

    check_invariants(after)
    assert [root.id for root in after.roots] == [root.id for root in past.roots]
    assert after.ledger == past.ledger
    assert (after.cluster_id, after.first_cluster_id) == (past.cluster_id, before.first_cluster_id)
    assert after.configuration is not None
    assert past.configuration is not None
    assert after.configuration.stored == past.configuration.stored
    assert after.restoring is None


@pytest.mark.parametrize(
    "before", [CAState(), bootstrapped(), present(), replace(present(), index=Index(9_999), ca_epoch=77)]
)
def test_index_and_epoch_never_go_back(before: CAState):
    past = archived()
    after = applied(before, *restores(past))

    assert after.index > max(before.index, past.index)
    assert after.ca_epoch > max(before.ca_epoch, past.ca_epoch)
    assert after.configuration is not None
    touched = {after.roots_index, after.restored_index, after.configuration.modify_index}
    touched |= {root.modify_index for root in after.roots}
    assert touched == {after.index}


def test_a_restore_initializes_an_empty_cluster():
    after = applied(CAState(), *restores(archived()))

    assert (after.cluster_id, after.first_cluster_id) == (CLUSTER_ID, CLUSTER_ID)


def test_a_restore_keeps_the_first_cluster_id():
    past = replace(archived(), cluster_id="another", first_cluster_id="another")
    after = applied(bootstrapped(), *restores(past))

    assert (after.cluster_id, after.first_cluster_id) == ("another", CLUSTER_ID)


def test_a_restored_root_outlives_newer_leaves():
    after = applied(present(), *restores(archived()))
    root = after.root(ROOT_IDS[1])

    assert root is not None
    assert root.leaf_not_after_max == NOW + 100 * HOUR
    assert root.leaf_ttl_max == 72 * HOUR


def test_a_former_root_stays_distrusted():
    past = archived()
    after = applied(applied(past, DistrustRoot("r9", NOW, RootID(ROOT_IDS[0]))), *restores(past))
    root = after.root(ROOT_IDS[0])

    assert root is not None
    assert (root.sealed_key, root.distrusted_at) == (None, NOW)


def test_leaves_decided_on_before_a_restore_are_refused_after_it():
    before = present()
    after = applied(before, *restores(archived()))

    assert refused(after, issue(before, "late")).reason == Reason.STALE_EPOCH


def test_a_restore_ends_a_change_in_progress():
    past = archived()
    assert past.configuration is not None
    *begin, _ = _begun(present())
    before = applied(present(), *begin)
    with_change = applied(past, *_begun(past)[:1])
    after = applied(before, *restores(with_change))

    assert before.change is not None
    assert after.change is None


def _begun(state: CAState) -> list[Command]:
    from caserver.server.state.stored.commands import AbortChange, BeginChange

    assert state.configuration is not None
    stored = state.configuration.stored
    return [
        BeginChange("underway", NOW, state.configuration.modify_index, state.ca_epoch, stored),
        AbortChange("underway", NOW, "never sent"),
    ]


def at_a_backend(state: CAState) -> CAState:
    """Return the state with objects at a backend for each root."""
    marked = (replace(root, backend=(("issuer", f"of {root.epoch}"),)) for root in state.roots)
    return replace(state, roots=tuple(marked))


def pending(state: CAState) -> set[tuple[str, int]]:
    return {(each.root_id, each.epoch) for each in state.cleanups}


def test_objects_created_since_the_snapshot_get_a_cleanup():
    past = at_a_backend(initialized())
    now = at_a_backend(rotated(past, ROOT_IDS[2], cleanup_not_before=NOW + 10))
    first, latest = past.active_root, now.active_root
    assert first is not None
    assert latest is not None
    assert pending(now) == {(first.id, first.epoch)}
    *begin, _ = _begun(now)
    during = applied(now, *begin)
    assert during.change is not None
    after = applied(during, *restores(past))

    check_invariants(after)
    # The first root signs again, so that its cleanup is gone. The others wait for requests that may still arrive.
    assert pending(after) == {(latest.id, latest.epoch), ("", during.change.epoch)}
    assert {each.backend for each in after.cleanups} == {latest.backend, ()}
    assert {each.not_before for each in after.cleanups} == {NOW + 60}


def test_cleanups_of_both_states_are_kept_once():
    past = at_a_backend(rotated(at_a_backend(initialized()), ROOT_IDS[1], cleanup_not_before=NOW + 10))
    after = applied(past, *restores(past))

    assert pending(past)
    assert after.cleanups == past.cleanups


def test_a_snapshot_of_another_cluster_adds_no_cleanups():
    present = at_a_backend(initialized())
    past = replace(archived(), cluster_id="another", first_cluster_id="another")

    assert applied(present, *restores(past)).cleanups == past.cleanups


def test_pieces_change_nothing_before_the_commit():
    before = present()
    *chunks, _ = restores(archived())
    during = applied(before, *chunks)

    assert replace(during, restoring=None, index=before.index) == before


def test_a_restore_in_progress_survives_a_snapshot_after_every_piece():
    state = present()
    for command in restores(archived()):
        state = applied(decode_state(b"".join(encode_state(state))), command)

    assert state == applied(present(), *restores(archived()))


def test_a_repeated_piece_is_ignored():
    first, second, *rest = restores(archived())
    state = applied(present(), first, second)

    assert refused(state, first).reason == Reason.DUPLICATE_REQUEST
    assert refused(state, second).reason == Reason.DUPLICATE_REQUEST
    assert applied(state, *rest).restored_index


def test_a_missing_piece_is_refused():
    first, _, third, *_, commit = restores(archived())
    state = applied(present(), first)

    assert refused(present(), third).reason == Reason.NO_SUCH_RESTORE
    assert refused(present(), commit).reason == Reason.NO_SUCH_RESTORE
    assert refused(state, third).reason == Reason.INVALID
    assert refused(state, commit).reason == Reason.INVALID


@pytest.mark.parametrize("piece", ["{}\n", "é\n", '["caserver-state",99,1]\n', '["caserver-state",2,1]\n{}\n[1]\n'])
def test_an_unreadable_piece_is_refused(piece: str):
    assert refused(present(), RestoreChunk("r", NOW, 0, piece, ())).reason == Reason.INVALID


def test_a_commit_must_match_the_pieces():
    *chunks, commit = restores(archived())
    state = applied(present(), *chunks)
    assert isinstance(commit, RestoreCommit)

    assert refused(state, replace(commit, digest="00")).reason == Reason.INVALID
    assert refused(state, replace(commit, pieces=commit.pieces - 1)).reason == Reason.INVALID
    assert refused(state, replace(commit, request_id="other")).reason == Reason.NO_SUCH_RESTORE


@pytest.mark.parametrize("past", [CAState(), bootstrapped()])
def test_a_snapshot_without_a_ca_is_refused(past: CAState):
    *chunks, commit = restores(past)

    assert refused(applied(present(), *chunks), commit).reason == Reason.INVALID


def test_a_repeated_commit_returns_the_first_record():
    commands = restores(archived())
    state = applied(present(), *commands)
    again = refused(state, commands[-1])

    assert again.reason == Reason.DUPLICATE_REQUEST
    assert again.record is not None
    assert (again.record.result, again.record.index) == ("restored", state.index)
    assert refused(state, commands[0]).reason == Reason.DUPLICATE_REQUEST


def test_a_second_restore_waits_until_the_first_is_idle():
    first, *_ = restores(archived(), request_id="first")
    second = restores(archived(), request_id="second", at=NOW + RESTORE_IDLE - 1)
    late = restores(archived(), request_id="second", at=NOW + RESTORE_IDLE)
    state = applied(present(), first)

    assert refused(state, second[0]).reason == Reason.RESTORE_IN_PROGRESS
    assert applied(state, *late).restoring is None
    ahead = restores(archived(), request_id="second", at=NOW - RESTORE_IDLE)  # after a clock was set right
    assert applied(state, *ahead).restoring is None
    assert due(state, NOW - RESTORE_IDLE) == GiveUpRestore("first")
    assert next_due(state, NOW - RESTORE_IDLE) == 0


def test_an_interrupted_restore_is_abandoned():
    before = present()
    first, second, *_ = restores(archived(), request_id="first")
    state = applied(before, first, second)

    assert due(state, NOW + RESTORE_IDLE - 1) != GiveUpRestore("first")
    assert next_due(state, NOW + RESTORE_IDLE - 1) == 1
    assert due(state, NOW + RESTORE_IDLE) == GiveUpRestore("first")
    after = applied(state, RestoreAbort("first", NOW))
    assert replace(after, index=before.index) == before
    assert refused(after, RestoreAbort("first", NOW)).reason == Reason.NO_SUCH_RESTORE
    assert refused(state, RestoreAbort("second", NOW)).reason == Reason.NO_SUCH_RESTORE


def test_the_keys_of_a_restore_are_in_use_until_its_pieces_leave_the_log():
    first, *rest = restores(archived())
    state = applied(present(), first)

    assert keys_in_command(encode_command(first)) == {"aa"}
    assert "aa" in keys_in_state(state)
    assert erases(state, applied(state, RestoreAbort("restore", NOW)))
    assert erases(applied(state, *rest[:-1]), applied(state, *rest))
    assert not erases(present(), state)


def test_a_piece_is_not_in_its_repr():
    assert "canary" not in repr(RestoreChunk("r", NOW, 0, "canary", ()))


def test_sealed_values_are_restored():
    past = archived()
    after = applied(present(), *restores(past))

    assert after.root(ROOT_IDS[1]) is not None
    assert [root.sealed_key for root in after.roots] == [Sealed(b"sealed-root-key")] * 2
    assert after.sealed_hmac_key == past.sealed_hmac_key


def test_pieces_are_the_encoded_state():
    assert "".join(pieces_of(archived())).encode() == b"".join(encode_state(archived()))


@pytest.mark.parametrize(("now", "then"), [(7, 0), (7, 4), (0, 4)])
def test_a_restore_never_allows_a_used_bootstrap_again(now: int, then: int):
    before, past = present(), archived()
    before = replace(before, acl=replace(before.acl, bootstrap_index=now))
    past = replace(past, acl=replace(past.acl, index=then, bootstrap_index=then))

    after = applied(before, *restores(past))
    assert after.acl.bootstrap_index == after.index


@pytest.mark.parametrize("mode", [ACLMode(enabled=True, default_allow=False), ACLMode(False, True)])
def test_a_restore_keeps_the_acl_mode_of_the_cluster(mode: ACLMode):
    before, past = present(), archived()
    before = replace(before, acl=replace(before.acl, index=7, mode=mode))
    past = replace(past, acl=replace(past.acl, index=4, mode=ACLMode(enabled=False, default_allow=False)))

    assert applied(before, *restores(past)).acl.mode == mode


def test_a_cluster_without_an_acl_mode_takes_that_of_the_snapshot():
    before, past = present(), archived()
    past = replace(past, acl=replace(past.acl, index=4, mode=ACLMode(enabled=True, default_allow=False)))

    assert applied(before, *restores(past)).acl.mode == past.acl.mode


def test_the_key_of_a_csr_does_not_pass_to_another_ca():
    cluster = replace(initialized(), raised_to=3, pending_key=PendingKey(b"sealed", b"public", "csr"))
    same = replace(cluster, pending_key=UNSET)

    assert restored_state(cluster, same, NOW).pending_key == cluster.pending_key
    assert restored_state(cluster, replace(same, cluster_id="another"), NOW).pending_key is UNSET
